"""Tasks that record their start and their result in the ledger."""

import os
import threading
import time
from pathlib import Path
from typing import Any

from celery import Task
from celery.signals import after_task_publish

from .celery import app
from .events import record

RETRIES = 2


def execute(key: str, value: int) -> int:
    try:
        (Path.home() / "hold").unlink()
    except FileNotFoundError:
        record("finished", key, value=value)
    else:
        # The rehearsal is about to kill this worker and needs a task in flight.
        record("held", key)
        threading.Event().wait()
    return value


@app.task
def increment(number: int, *, key: str) -> int:
    return execute(key, number + 1)


@app.task
def total(numbers: list[int], *, key: str) -> int:
    return execute(key, sum(numbers))


@app.task(bind=True)
def flaky(self: Task, *, key: str) -> int:
    if self.request.retries < RETRIES:
        record("retried", key)
        raise self.retry(countdown=2)
    return execute(key, self.request.retries)


def stock_file(storm: str) -> Path:
    return Path(os.environ["SHOP_LEDGER"]).with_name(storm)


@app.task(bind=True, max_retries=None, ignore_result=True)
def await_stock(self: Task, storm: str, *, key: str) -> int:
    if not stock_file(storm).exists():
        time.sleep(0.3)
        record("retried", key)
        raise self.retry(countdown=0.5)
    return execute(key, 0)


@app.task(ignore_result=True)
def restock(storm: str, *, key: str) -> int:
    stock_file(storm).touch()
    return execute(key, 0)


@app.task(bind=True, ignore_result=True)
def tick(self: Task) -> int:
    return execute(f"tick-{self.request.id}", 0)


def expect_tick(headers: dict[str, Any], **_: object) -> None:
    record("sent", f"tick-{headers['id']}", queue="celery", value=0)


# Only in beat: a connected publish signal changes how taskmq publishes and runs canvases.
if os.environ["SHOP_HOST"] == "beat":
    after_task_publish.connect(expect_tick, sender="shop.tasks.tick")
