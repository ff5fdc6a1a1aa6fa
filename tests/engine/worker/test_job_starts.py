"""`WorkerHook.on_job_start` reports each attempt once, on every pool."""

import threading
import time

import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config, batch
from taskmq.pools.processes import pool as process_pool
from taskmq.pools.processes.replies import ReplyReader
from taskmq.testing import FakeClock
from taskmq.worker import Worker, WorkerHook

POOLS = ["solo", "threads", "processes", "asyncio"]


class Starts(WorkerHook):
    def __init__(self):
        self.tasks = []

    def on_job_start(self, task):
        self.tasks.append(task)


@pytest.fixture
def make_app(tmp_path):
    apps = []

    def make(pool, **options):
        url = f"sqlite:///{tmp_path}/jobs.db"
        config = Config(transport=url, pool=pool, concurrency=1, start_method="fork")
        apps.append(app := App(config, **options))
        app.task(name="noop")(lambda: None)
        return app

    yield make
    for app in apps:
        app.close()


@pytest.mark.parametrize("pool", POOLS)
def test_each_job_is_reported_once(make_app, pool):
    app, hook = make_app(pool), Starts()
    together = app.task(name="together")(batch(3, wait=PATIENCE)(lambda items: items))
    together.submit_many([(1,), (2,), (3,)])
    app.tasks["noop"].submit()
    Worker(app, hook=hook).run_until_idle(PATIENCE)
    assert sorted(hook.tasks) == ["noop", "together", "together", "together"]


@pytest.mark.parametrize("pool", POOLS)
def test_a_job_that_cannot_run_is_not_reported(make_app, pool):
    class Slow(Starts):
        def on_deliveries(self, worker, deliveries):
            clock.advance(10)

    clock = FakeClock(time.time())
    app, hook = make_app(pool, clock=clock), Slow()
    app.tasks["noop"].submit(expires=5)
    make_app(pool, clock=clock).task(name="unknown")(lambda: None).submit()
    Worker(app, hook=hook).run_until_idle(PATIENCE)
    assert hook.tasks == []


@pytest.mark.parametrize("pool", POOLS)
def test_a_failing_hook_harms_no_job(make_app, pool, caplog):
    class Failing(WorkerHook):
        def on_job_start(self, task):
            raise RuntimeError(task)

    app = make_app(pool)
    app.tasks["noop"].submit()
    assert Worker(app, hook=Failing()).run_until_idle(PATIENCE).succeeded == 1
    assert "on_job_start of the worker hook failed" in caplog.text


def test_sync_pool_waits_for_reports_but_not_forever(make_app, monkeypatch, tmp_path):
    app, hook, may_read, read = make_app("processes"), Starts(), threading.Event(), ReplyReader.read
    app.task(name="touch")(lambda: (tmp_path / "ran").touch())

    def read_late(reader, child):
        if child.outstanding:
            may_read.wait(PATIENCE)
        read(reader, child)

    monkeypatch.setattr(ReplyReader, "read", read_late)
    app.tasks["touch"].submit()
    worker = Worker(app, hook=hook)
    thread = threading.Thread(target=worker.run_until_idle, args=(PATIENCE,))
    thread.start()
    wait_for((tmp_path / "ran").exists)
    with monkeypatch.context() as patch:
        patch.setattr(process_pool, "SYNC_TIMEOUT", 0.01)
        worker.sync_pool()
    assert hook.tasks == []
    may_read.set()
    worker.sync_pool()
    assert hook.tasks == ["touch"]
    thread.join(PATIENCE)
    worker.sync_pool()  # a worker that has stopped has nothing to wait for
