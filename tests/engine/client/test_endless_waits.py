"""A wait without a timeout fails if no worker can ever run its job."""

import asyncio
import threading

import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config, ResultTimeout
from taskmq.client.results import deadlocks, wait_diagnosis
from taskmq.errors import TransportUnavailable
from taskmq.testing import isolated, worker_for
from taskmq.worker import Worker


@pytest.fixture(autouse=True)
def quick_checks(monkeypatch):
    monkeypatch.setattr("taskmq.client.results.result.CHECK_INTERVAL", 0.02)
    monkeypatch.setattr(wait_diagnosis, "MAX_AGE", 0.0)


@pytest.fixture
def app(tmp_path):
    with App(Config(transport=f"sqlite:///{tmp_path}/jobs.db", start_method="fork")) as app:
        app.task(name="inner")(lambda: 1)
        app.task(name="outer")(lambda: app.tasks["inner"].delay().get())
        yield app


@pytest.mark.parametrize("setting", [isolated, worker_for])
@pytest.mark.parametrize("get", [lambda job: job.get(), lambda job: asyncio.run(job.aget())])
def test_a_test_that_runs_no_worker_is_told_to(app, setting, get):
    with setting(app), pytest.raises(ResultTimeout, match="run_until_idle"):
        get(app.tasks["inner"].delay())


def test_a_task_in_a_tests_worker_fails_with_the_reason(app):
    with isolated(app), worker_for(app) as worker:
        job = app.tasks["outer"].delay()
        worker.run_until_idle(PATIENCE)
        assert "holds the only slot" in job.record.failure.message


@pytest.mark.parametrize("slots", [1, 3])
@pytest.mark.parametrize("pool", ["threads", "processes", "asyncio"])
def test_tasks_that_wait_in_every_slot_do_not_stop_the_worker(app, pool, slots):
    async def awaiting():
        return await (await app.tasks["inner"].adelay()).aget()

    outer = app.task(name="awaiting")(awaiting) if pool == "asyncio" else app.tasks["outer"]
    jobs = outer.submit_many([()] * slots)
    Worker(app, config=app.config.replace(pool=pool, concurrency=slots)).run_until_idle(PATIENCE)
    failures = [job.record.failure.message for job in jobs if job.failed()]
    assert failures
    assert all(text.startswith("deadlock: job") for text in failures)
    assert all(job.ready() for job in jobs)
    assert app.transport.documents(deadlocks.KIND) == []


@pytest.mark.parametrize("can_record", [True, False])
def test_a_wait_goes_on_while_another_slot_is_only_busy(app, monkeypatch, can_record):
    checks, count_waits = [], deadlocks.SlotWait._count_waits

    def counted(self, workers):
        checks.append(count_waits(self, workers))
        return checks[-1]

    def unavailable(*_):
        raise TransportUnavailable("down")

    monkeypatch.setattr(deadlocks.SlotWait, "_count_waits", counted)
    if not can_record:
        monkeypatch.setattr(deadlocks, "_change", unavailable)
    app.task(name="busy")(lambda: wait_for(lambda: len(checks) > 2) and None).delay()
    job = app.tasks["outer"].delay()
    Worker(app, config=app.config.replace(concurrency=2)).run_until_idle(PATIENCE)
    assert job.get(0) == 1


def test_a_wait_goes_on_while_a_worker_in_another_thread_runs_the_job(monkeypatch):
    checks, check = [], wait_diagnosis.WaitCheck.check
    monkeypatch.setattr(
        wait_diagnosis.WaitCheck, "check", lambda *args: checks.append(check(*args))
    )
    app = App(Config(transport="memory://"))
    slow = app.task(name="slow")(lambda: wait_for(lambda: len(checks) > 2) and None)
    worker = Worker(app)
    thread = threading.Thread(target=worker.run)
    thread.start()
    try:
        wait_for(app.transport.workers)
        assert slow.delay().get() is None
    finally:
        worker.stop()
        thread.join()
