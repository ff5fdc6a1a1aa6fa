"""Coroutines wait for results without a thread each."""

import asyncio
import threading

import pytest

from taskmq import App, Config
from taskmq.errors import ResultTimeout, UnknownJob
from taskmq.worker import Worker


@pytest.fixture(params=["memory", "sqlite", "redis", "postgres"])
def echo(request, tmp_path):
    local = {"memory": "memory://", "sqlite": f"sqlite:///{tmp_path}/jobs.db"}
    url = local.get(request.param) or request.getfixturevalue(f"{request.param}_url")
    with App(Config(transport=url)) as app:
        yield app.task(name="echo")(lambda value: value)


def test_hundreds_of_waiters_coexist_with_submits_timeouts_and_cancellations(echo):
    async def main():
        before = threading.active_count()
        jobs = echo.submit_many([(number,) for number in range(600)])
        waits = [asyncio.ensure_future(job.aget()) for job in jobs]
        with pytest.raises(ResultTimeout, match=r"is QUEUED after 0\.05 s"):
            await (await echo.adelay(0)).aget(0.05)
        with pytest.raises(UnknownJob):
            await echo.app.result("nobody").aget()
        assert threading.active_count() - before <= 4
        waits.pop().cancel()
        await asyncio.to_thread(Worker(echo.app).run_until_idle, 60)
        assert await asyncio.gather(*waits) == list(range(599))
        assert await jobs[-1].aget(0) == 599

    asyncio.run(main())
