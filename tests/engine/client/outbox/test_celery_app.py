"""A native task of a Celery app goes through the outbox, and ``celery worker`` relays it."""

PROGRAM = """
import os, sqlite3
from celery import Celery

app = Celery("shop", broker=os.environ["REDIS_URL"])

@app.engine.task(name="double")
def double(number):
    return 2 * number

if __name__ == "__main__":
    with sqlite3.connect("shop.db") as connection:
        handle = double.submit(21, connection=connection)
    print(handle.get(timeout=30))
"""


def test_celery_worker_relays(redis_url, launcher):
    launcher.write(PROGRAM, "shop.py")
    launcher.environment.update(REDIS_URL=redis_url, TASKMQ_OUTBOX="sqlite:///shop.db")
    worker = launcher.python("-m", "celery", "-A", "shop", "worker", "-c", "1")
    assert launcher.run_python("shop.py", check=True).stdout == "42\n"
    worker.stop()
