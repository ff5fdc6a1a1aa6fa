"""A job whose code never ran does not succeed, even if its result is not stored."""

import asyncio
import functools

import pytest
from tests.waiting import PATIENCE

from taskmq import App, Config
from taskmq.states import JobState
from taskmq.worker import Worker


async def fetch():
    return 1


@functools.wraps(fetch)
def behind_a_sync_wrapper():
    return fetch()


async def without_await():
    return fetch()


def generator():
    yield 1


@functools.wraps(fetch)
def on_its_own_loop():
    return asyncio.run(fetch())


def record_of(function, *, store_result):
    with App(Config(transport="memory://")) as app:
        job = app.task(name="task", store_result=store_result)(function).delay()
        Worker(app).run_until_idle(PATIENCE)
        return job.record


@pytest.mark.parametrize("store_result", [True, False])
@pytest.mark.parametrize(
    ("function", "advice"),
    [
        (behind_a_sync_wrapper, "the coroutine fetch() without running it"),
        (without_await, "the coroutine fetch() without running it"),
        (generator, "remove its `yield`"),
    ],
)
def test_the_job_fails_with_advice(function, advice, store_result):
    record = record_of(function, store_result=store_result)
    assert record.state is JobState.FAILED
    assert advice in record.failure.message


@pytest.mark.parametrize("function", [on_its_own_loop, lambda: (each for each in "ab")])
def test_a_task_that_has_run_succeeds(function):
    assert record_of(function, store_result=False).state is JobState.SUCCEEDED
