"""A crash counts against every job that a worker holds, so reclaimed jobs do not wait in one."""

import pytest
from tests.waiting import PATIENCE

from taskmq import App, Config, batch
from taskmq.records import JobFilter
from taskmq.states import JobState
from taskmq.transport import Nack, Reservation
from taskmq.worker import Worker
from taskmq.worker.flow import suspects

pytestmark = pytest.mark.unit


def lose_a_worker(app):
    wanted = Reservation(queues={"default": 1}, worker="dead", lease=30.0, limit=1000)
    app.transport.settle(list(map(Nack, app.transport.reserve(wanted))))


@pytest.mark.parametrize("pool", ["solo", "threads", "asyncio"])
@pytest.mark.parametrize("kind", ["plain", "rate", "batch"])
def test_a_reclaimed_job_starts_with_no_other_waiting(pool, kind):
    with App(Config(transport="memory://", pool=pool, concurrency=1)) as app:
        leased = []

        def look(items):
            leased.append(len(app.transport.find(JobFilter(states=(JobState.RUNNING,)))))

        options = {"rate_limit": "100000/s", "rate_scope": "worker"} if kind == "rate" else {}
        body = batch(size=10, wait=0)(look) if kind == "batch" else look
        jobs = app.task(name="look", **options)(body).submit_many([(1,)] * 20)
        lose_a_worker(app)
        quick = app.task(name="quick", priority=1)(lambda: None)
        quick.submit_many([()] * 50)  # after these, the worker prefetches
        while not all(job.state == "SUCCEEDED" for job in jobs):  # a rate defers some
            Worker(app).run_until_idle(PATIENCE)
    assert leased == [1] * 20


@pytest.mark.parametrize("pool", ["threads", "asyncio"])
@pytest.mark.parametrize(("losses", "started"), [(1, 4), (2, 1)])
def test_jobs_that_have_lost_two_workers_start_apart(monkeypatch, pool, losses, started):
    monkeypatch.setattr(suspects, "INTERVAL", 3600.0)
    with App(Config(transport="memory://", pool=pool, concurrency=4)) as app:
        jobs = app.task(name="plain")(lambda: None).submit_many([()] * 4)
        for _ in range(losses):
            lose_a_worker(app)
        Worker(app).run_until_idle(PATIENCE)
        records = [job.record for job in jobs]
        assert sum(each.state is JobState.SUCCEEDED for each in records) == started
        waiting = [each for each in records if each.state is not JobState.SUCCEEDED]
        hours = sorted(
            round((each.visible_at - app._runtime.clock.now()) / 3600) for each in waiting
        )
        assert hours == list(range(1, 5 - started))
        assert {each.reclaims for each in records} == {losses}
