"""A hook that fails while a process starts stops the worker, and costs no job anything."""

import sys
from contextlib import ExitStack

import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config, ConfigError, current_task
from taskmq.worker import Worker, WorkerHook


@pytest.fixture
def make_app(tmp_path):
    def make(pool, **settings):
        url = f"sqlite:///{tmp_path}/jobs.db"
        config = Config(transport=url, pool=pool, concurrency=2, start_method="fork", **settings)
        return stack.enter_context(App(config))

    with ExitStack() as stack:
        yield make


def failing(method, when=lambda: True):
    def fail(self, argument):
        if when():
            raise MemoryError("the device is full")

    return type("Model", (WorkerHook,), {method: fail})()


def assert_does_not_start(app, hook, method, caplog):
    job = app.task(name="noop")(lambda: None).delay()
    caplog.set_level("INFO")
    with pytest.raises(ConfigError, match=f"Model.{method} failed: MemoryError: the device is"):
        Worker(app, hook=hook).run_until_idle(PATIENCE)
    assert (job.state, job.record.deliveries, app.transport.workers()) == ("QUEUED", 0, [])
    assert "ready" not in caplog.text


@pytest.mark.parametrize(
    ("pool", "method"),
    [
        *((pool, "on_child_start") for pool in ("solo", "threads", "processes", "asyncio")),
        ("threads", "on_start"),
        ("processes", "before_fork"),
    ],
)
def test_the_worker_takes_no_job(make_app, caplog, pool, method):
    assert_does_not_start(make_app(pool), failing(method), method, caplog)


def test_one_broken_child_is_enough(make_app, tmp_path, caplog):
    app = make_app("processes")

    def is_second():
        if app._runtime.child_index == 0:
            (tmp_path / "first").touch()
        return wait_for((tmp_path / "first").exists) and app._runtime.child_index == 1

    assert_does_not_start(app, failing("on_child_start", is_second), "on_child_start", caplog)


@pytest.mark.parametrize("method", ["on_child_start", "before_fork"])
def test_running_jobs_finish_when_a_replacement_cannot_start(make_app, tmp_path, method):
    app, full = make_app("processes", max_jobs_per_child=2), tmp_path / "full"

    @app.task(name="long")
    def long():
        (tmp_path / "long").touch()
        return wait_for(lambda: current_task().is_stopping)

    @app.task(name="short")
    def short():
        wait_for((tmp_path / "long").exists)
        full.touch()

    running, others = long.delay(), short.submit_many([()] * 5)
    with pytest.raises(ConfigError, match=f"Model.{method} failed"):
        Worker(app, hook=failing(method, full.exists)).run()
    assert (running.get(0), running.record.deliveries) == (True, 1)
    assert {(job.state.value, job.record.reclaims) for job in others} == {
        ("SUCCEEDED", 0),
        ("QUEUED", 0),
    }


@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_a_hook_that_exits_is_reported_with_its_message(make_app, pool):
    hook = type("Model", (WorkerHook,), {"on_child_start": lambda *_: sys.exit("no key")})()
    with pytest.raises(ConfigError, match="on_child_start failed: SystemExit: no key"):
        Worker(make_app(pool), hook=hook).run_until_idle(PATIENCE)


@pytest.mark.parametrize("method", ["on_child_start", "on_stop", "lifespan"])
def test_an_async_method_is_refused(method):
    async def never_awaited(self, argument): ...

    with pytest.raises(ConfigError, match=f"Model.{method} is async"):
        type("Model", (WorkerHook,), {method: never_awaited})
