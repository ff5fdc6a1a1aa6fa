"""Run a function as a job of the project's app, with immediate retries."""

import itertools

from taskmq import Retry, current_task
from taskmq.integrations.django import app
from taskmq.testing import worker_for

RETRY = Retry(max_attempts=3, backoff="fixed", base=0)
_numbers = itertools.count()


def task_of(function):
    return app.task(name=f"case {next(_numbers)}", retry=RETRY)(function)


def work():
    with worker_for(app, pool="asyncio", concurrency=1) as worker:
        worker.run_until_idle()


def run(function):
    """The job, once it has finished or waits for a signal. Its sleeps are skipped."""
    job = task_of(function).delay()
    work()
    while not job.ready() and "wait" not in [each.kind for each in job.steps.waiting]:
        assert job.run_now()
        work()
    return job


def fail_once():
    if current_task().attempt == 1:
        raise ConnectionError
