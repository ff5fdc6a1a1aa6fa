"""A native task of a Celery app goes through the outbox, and ``celery worker`` relays it."""

import os
import subprocess
import sys

from tests.waiting import PATIENCE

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


def test_celery_worker_relays(redis_url, tmp_path):
    (tmp_path / "shop.py").write_text(PROGRAM)
    settings = {"REDIS_URL": redis_url, "TASKMQ_OUTBOX": "sqlite:///shop.db"}
    place = {"cwd": tmp_path, "env": {**os.environ, **settings}}
    command = [sys.executable, "-m", "celery", "-A", "shop", "worker", "-c", "1"]
    with subprocess.Popen(command, **place) as worker:
        try:
            output = subprocess.check_output([sys.executable, "shop.py"], timeout=PATIENCE, **place)
        finally:
            worker.terminate()
    assert output == b"42\n"
