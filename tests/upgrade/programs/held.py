"""``write`` keeps a worker busy on RabbitMQ, and kills it when the file ``upgraded`` appears."""

import os
import sys
import time
from pathlib import Path

from celery_worker import worker

from celery import Celery

TASKS = {"running": None, "prefetched": None, "delayed": 10}
app = Celery("shop", broker=os.environ["BROKER"], backend=os.environ["BACKEND"])
app.conf.broker_transport_options = {"consumer_timeout": 6, "confirm_publish": True}


@app.task(name="work")
def work(value):
    while not Path("draining").exists():
        time.sleep(1)
    return value


def write():
    for name, countdown in TASKS.items():
        work.apply_async([name], task_id=name, countdown=countdown)
    with worker(slots=1):
        while not Path("upgraded").exists():
            time.sleep(0.1)


def drain():
    Path("draining").touch()
    with worker():
        assert [app.AsyncResult(name).get(60) for name in TASKS] == list(TASKS)


if __name__ == "__main__":
    {"write": write, "drain": drain}[sys.argv[1]]()
