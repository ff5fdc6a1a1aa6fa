"""The test worker with async tasks, and inside async tests."""

import asyncio
import threading

import pytest
from tests.waiting import PATIENCE

from taskmq import App, Config
from taskmq.testing import FakeClock, worker_for

pytestmark = pytest.mark.unit


@pytest.fixture
def app():
    with App(Config(transport="memory://", concurrency=4), clock=FakeClock()) as app:
        yield app


@pytest.mark.parametrize("inside_loop", [False, True])
def test_async_tasks_run_together_and_plain_ones_in_the_tests_thread(app, inside_loop):
    with worker_for(app) as worker:
        both, arrived = asyncio.Event(), []

        @app.task
        async def meet():
            arrived.append(1)
            if len(arrived) == 2:
                both.set()
            await both.wait()

        thread = app.task(name="thread")(threading.get_ident)
        jobs = [meet.delay(), meet.delay(), thread.delay()]

        async def async_test():
            return worker.run_until_idle(PATIENCE)

        asyncio.run(async_test()) if inside_loop else worker.run_until_idle(PATIENCE)
    assert [job.get(0) for job in jobs] == [None, None, threading.get_ident()]


def test_an_async_test_shares_its_loop_with_the_tasks(app):
    async def async_test():
        reply = asyncio.get_running_loop().create_future()

        @app.task
        async def ask():
            reply.get_loop().call_soon(reply.set_result, "yes")
            return await reply

        own_loop = app.task(name="own loop")(lambda: asyncio.run(asyncio.sleep(0, "plain")))
        with worker_for(app) as worker:
            later, now = await ask.options(eta=60).adelay(), await own_loop.adelay()
            assert (await worker.arun_until_idle(PATIENCE)).succeeded == 1
            assert (await worker.aadvance(60)).succeeded == 1
        return await later.aget(PATIENCE), await now.aget(PATIENCE)

    assert asyncio.run(async_test()) == ("yes", "plain")


def test_timeouts_and_crashes_apply_to_async_tasks(app):
    @app.task(name="hang")
    async def hang(forever):
        await (asyncio.Event().wait() if forever else asyncio.sleep(0))

    with worker_for(app, crash_at={"hang": 1}) as worker:
        job = hang.delay(False)
        worker.run_until_idle(PATIENCE)
        assert (worker.crashes, job.state) == (1, "RUNNING")
        worker.advance(app.config.lease)
        assert job.state == "SUCCEEDED"
    with worker_for(app) as worker:
        job = hang.options(timeout=0.01).delay(True)
        worker.run_until_idle(PATIENCE)
        assert job.record.failure.type.endswith("SoftTimeLimit")
        hang.delay(True)
        with pytest.raises(TimeoutError):
            worker.run_until_idle(0.05)


def test_a_block_has_one_loop(app):
    loops = set()

    @app.task
    async def note():
        loops.add(asyncio.get_running_loop())

    with worker_for(app) as worker:
        for _ in range(2):
            note.delay()
            assert worker.run_until_idle(PATIENCE).succeeded == 1
    assert len(loops) == 1
