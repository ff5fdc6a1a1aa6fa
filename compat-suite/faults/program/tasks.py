"""The app and its tasks. Each task records its start and its end in the ledger."""

import json
import os
import time
from pathlib import Path

from swap.project.shop.events import record

from celery import Celery, Task

from .gates import Gate

app = Celery("faults")
app.conf.update(json.loads(os.environ["FAULTS_SETTINGS"]))


def execute(key: str, until: str | None = None) -> str:
    record("started", key)
    if until:
        Gate(until).wait()
    record("finished", key)
    return "done"


@app.task(name="work")
def work(key: str, until: str | None = None, payload: str = "") -> str:
    return execute(key, until)


@app.task(name="slow")
def slow(key: str, seconds: float) -> str:
    """Take time only until the fault is over, so that the rest of a backlog drains quickly."""
    record("started", key)
    if not Gate.HEALED.is_open:
        time.sleep(seconds)
    record("finished", key)
    return "done"


@app.task(name="nothing")
def nothing() -> None:
    """Too short even to write to the ledger."""


@app.task(name="limited", rate_limit="3/s")
def limited(key: str) -> str:
    return execute(key)


@app.task(name="fail", ignore_result=True)
def fail(key: str, payload: str) -> None:
    execute(key)
    raise ValueError("this task always fails")


@app.task(name="retry_once", bind=True)
def retry_once(self: Task, key: str, delay: float, until: str | None = None) -> str:
    if self.request.retries:
        return execute(key)
    record("retried", key)
    if until:
        Gate(until).wait()
    raise self.retry(countdown=delay)


@app.task(name="poll", bind=True, max_retries=None)
def poll(self: Task, key: str) -> str:
    """Retry until `unblock` has run."""
    if Path(os.environ["FAULTS_GATES"], "unblocked").exists():
        return execute(key)
    time.sleep(0.5)
    record("retried", key)
    raise self.retry(countdown=1)


@app.task(name="unblock")
def unblock(key: str) -> str:
    Path(os.environ["FAULTS_GATES"], "unblocked").touch()
    return execute(key)
