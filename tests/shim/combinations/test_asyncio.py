"""Async Celery tasks together with other features. See also pools/test_asyncio_pool.py."""

import asyncio
import threading

import pytest
from tests.waiting import PATIENCE, wait_for

from celery import Celery
from celery._bridge.engine import engine_for
from celery.contrib.testing.worker import start_worker
from taskmq import JobState, current_task


@pytest.fixture
def app(tmp_path):
    url = f"sqlite:///{tmp_path}/jobs.db"
    with Celery("aio", broker=url, backend=url, set_as_current=False) as made:
        yield made


def running(app):
    return start_worker(
        app, pool="asyncio", concurrency=10, perform_ping_check=False, shutdown_timeout=PATIENCE
    )


@pytest.mark.cell("asyncio", "expiry")
def test_an_expired_async_task_is_revoked(app):
    ran = []

    @app.task(shared=False)
    async def note(name):
        ran.append(name)

    late = asyncio.run(note.aapply_async(("late",), expires=0.001))
    with running(app):
        note.apply_async(("in time",), expires=10 * PATIENCE).get(PATIENCE)
        wait_for(lambda: late.state == "REVOKED")
    assert ran == ["in time"]


@pytest.mark.cell("asyncio", "replay")
def test_plain_steps_run_once_across_a_sleep_and_a_replay(app):
    charges, errors = [], [ConnectionError()]

    @app.task(shared=False, bind=True)
    async def order(self):
        def charge():
            charges.append(self.request.id)

        await current_task().astep("charge", charge)
        await current_task().asleep("pause", 0.01)
        if errors:
            raise errors.pop()

    engine, result = engine_for(app), order.delay()
    with running(app):
        wait_for(lambda: engine.transport.get([result.id])[0].state is JobState.FAILED)
        engine.dead_letters.replay(result.id)
        wait_for(lambda: app.AsyncResult(result.id).successful())
    assert charges == [result.id]


@pytest.mark.cell("asyncio", "health")
def test_a_blocked_event_loop_fails_the_liveness_check(app):
    finish = threading.Event()

    @app.task(shared=False)
    async def block():
        finish.wait(PATIENCE)

    with running(app) as worker:
        result = block.delay()
        wait_for(lambda: "the event loop has been blocked" in worker.inspection.health(0.05).status)
        finish.set()
        result.get(PATIENCE)
        wait_for(lambda: worker.inspection.health(0.05).live)
