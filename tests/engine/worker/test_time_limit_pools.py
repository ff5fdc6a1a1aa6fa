"""A worker that names no pool ends its jobs at their time limits."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq import (
    App,
    Config,
    ConfigError,
    JobState,
    Middleware,
    Retry,
    SoftTimeLimit,
    Task,
    batch,
    current_task,
)
from taskmq.cli.main import main
from taskmq.codec import SKIPPED
from taskmq.testing import FakeClock, eager, worker_for
from taskmq.worker import Worker


@pytest.fixture
def make_app(tmp_path, monkeypatch):
    monkeypatch.setattr("taskmq.logs.configure", lambda *args, **kwargs: None)
    apps = []

    def make(router=None, **settings):
        url = f"sqlite:///{tmp_path}/jobs.db"
        config = Config(**{"transport": url, "concurrency": 1, "start_method": "fork"} | settings)
        apps.append(App(config, router=router))
        return apps[-1]

    yield make
    for app in apps:
        app.close()


def hang():
    time.sleep(3600)


def hang_with(items):
    hang()


async def fetch():
    return "fetched"


def drain(app, *options):
    return main(["worker", "--app", "shop", "--until-idle", *options], app=app)


@pytest.mark.parametrize(
    ("policy", "settings", "options", "error"),
    [
        ({"timeout": 0.05}, {}, [], "SoftTimeLimit"),
        ({"hard_timeout": 0.05}, {}, [], "HardTimeLimit"),
        ({}, {"task_timeout": 0.05}, [], "SoftTimeLimit"),
        ({}, {"task_hard_timeout": 0.05}, [], "HardTimeLimit"),
        ({}, {}, ["--task-timeout", "0.05"], "SoftTimeLimit"),
    ],
)
def test_a_hung_job_fails_and_the_next_one_runs(make_app, policy, settings, options, error):
    app = make_app(**settings)
    hung = app.task(name="hang", **policy)(hang).delay()
    later = app.task(name="later", timeout=60, hard_timeout=90)(lambda: "ran").delay()
    assert drain(app, *options) == 0
    assert hung.record.failure.type.endswith(error)
    assert later.get(0) == "ran"


def test_the_limit_of_a_call_a_route_or_a_batch_stops_the_job(make_app):
    app = make_app(router={"routed": {"timeout": 0.05}})
    jobs = [
        app.task(name="called")(hang).submit(timeout=0.05),
        app.task(name="routed")(hang).delay(),
        *app.task(name="batch", timeout=0.05)(batch(size=2)(hang_with)).submit_many([(1,), (2,)]),
    ]
    assert drain(app) == 0
    assert {job.record.failure.type for job in jobs} == {"taskmq.errors.SoftTimeLimit"}


@pytest.mark.parametrize("limit", ["timeout", "hard_timeout"])
def test_an_async_task_is_cancelled_on_the_loop_at_either_limit(make_app, limit):
    app, pids = make_app(), []

    @app.task(**{limit: 0.05})
    async def nap():
        pids.append(os.getpid())
        await asyncio.sleep(3600)

    job = nap.delay()
    assert drain(app) == 0
    error = "SoftTimeLimit" if limit == "timeout" else "HardTimeLimit"
    assert (job.record.failure.type, pids) == (f"taskmq.errors.{error}", [os.getpid()])


@pytest.mark.parametrize("days", [30, 1e9])
@pytest.mark.parametrize("settings", [{}, {"pool": "processes"}])
def test_a_limit_beyond_the_longest_wait_of_the_system_is_harmless(make_app, settings, days):
    app = make_app(**settings)
    limits = {"timeout": days * 86_400, "hard_timeout": days * 86_400 + 1}
    job = app.task(name="nap", **limits)(lambda: time.sleep(0.05)).delay()
    assert drain(app) == 0
    assert (job.state, job.record.deliveries) == (JobState.SUCCEEDED, 1)


def test_the_claim_of_a_timed_job_lasts_for_the_dedup_window(make_app):
    app = make_app(lease=0.5, heartbeat_interval=0.1, dedup_ttl=3600)
    once = app.task(name="once", timeout=60, dedup="key")(lambda: 1)
    first = once.delay()
    assert drain(app) == 0
    with App(app.config, clock=FakeClock(time.time() + 600)) as later:
        second = later.task(name="once", dedup="key")(lambda: 2).delay()
        Worker(later).run_until_idle(PATIENCE)
        assert second.record.result.codec == SKIPPED
    assert first.get(0) == 1


def test_the_workers_of_tests_keep_jobs_in_their_process(make_app):
    app = make_app()
    pid = app.task(name="pid", timeout=60)(lambda: os.getpid())
    jobs = [pid.delay()]
    Worker(app).run_until_idle(PATIENCE)
    with worker_for(app) as driver:
        jobs.append(pid.delay())
        driver.run_until_idle()
    assert [job.get(0) for job in jobs] == [os.getpid()] * 2


@contextmanager
def serving(app):
    worker = Worker(app)
    thread = threading.Thread(target=worker.run)
    thread.start()
    try:
        wait_for(lambda: worker.health().ready)
        yield
    finally:
        worker.stop()
        thread.join()


def test_a_store_in_memory_refuses_a_timed_job_at_its_submit(make_app):
    app = make_app(transport="memory://")
    plain, awaited = app.task(name="plain")(lambda: 1), app.task(name="fetch", timeout=60)(fetch)
    with serving(app):
        with pytest.raises(ConfigError, match=r"'plain' has a time limit.*store memory://"):
            plain.submit(timeout=60)
        assert (plain.delay().get(PATIENCE), awaited.delay().get(PATIENCE)) == (1, "fetched")
    assert plain.submit(timeout=60).state is JobState.QUEUED  # for a test's worker


@pytest.mark.parametrize("cause", ["cannot import the app", "need Unix"])
def test_timed_jobs_are_parked_where_no_child_can_load_the_app(
    make_app, monkeypatch, caplog, cause
):
    app = make_app(start_method=None)
    if cause == "need Unix":
        monkeypatch.delattr(os, "fork")
    plain = app.task(name="plain")(lambda: 1)
    batched = app.task(name="batch", timeout=60)(batch(size=2)(hang_with))
    timed = [plain.submit(timeout=60), *batched.submit_many([(1,), (2,)])]
    with serving(app):
        assert plain.delay().get(PATIENCE) == 1
        wait_for(lambda: all(job.record.parked_reason == "needs_processes_pool" for job in timed))
    assert cause in caplog.text


@pytest.mark.parametrize("settings", [{}, {"transport": "memory://"}])
def test_a_limit_can_be_waived_where_no_child_can_load_the_app(make_app, settings):
    app = make_app(start_method=None, unsupported_limits="warn", **settings)
    pid = app.task(name="pid", timeout=60)(lambda: os.getpid())
    with serving(app):
        assert pid.delay().get(PATIENCE) == os.getpid()


def swallow():
    with suppress(Exception):
        hang()
    return "all sent"


def wrap():
    try:
        hang()
    except Exception as error:
        raise OSError("not sent") from error


def swallow_for_ever():
    while True:
        swallow()


def block_signals():
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGIO})  # as deaf as a C call
    hang()


def wait_for_a_thread():
    with ThreadPoolExecutor() as threads:
        threads.submit(hang).result()


@pytest.fixture
def short_grace(monkeypatch):
    monkeypatch.setattr("taskmq.pools.processes.termination.TIMEOUT_GRACE", 0.05)


@pytest.mark.parametrize("body", [swallow, wrap])
def test_a_caught_timeout_fails_the_attempt(make_app, body):
    app = make_app()
    retry = Retry(delays=[0], retry_on=(SoftTimeLimit,))
    job = app.task(name="body", timeout=0.2, hard_timeout=90, retry=retry)(body).delay()
    later = app.task(name="later", timeout=60)(lambda: "ran").delay()
    assert drain(app) == 0
    assert (job.state, job.record.attempt) == (JobState.FAILED, 2)
    assert job.record.failure.type.endswith("SoftTimeLimit")
    assert later.get(0) == "ran"


@pytest.mark.parametrize("body", [swallow_for_ever, block_signals, wait_for_a_thread])
def test_a_job_that_goes_on_after_its_timeout_is_killed(make_app, short_grace, body):
    app = make_app(retry_hard_timeouts=False)
    retry = Retry(delays=[0], retry_on=(SoftTimeLimit,))
    job = app.task(name="body", timeout=0.2, retry=retry)(body).delay()
    later = app.task(name="later")(lambda: "ran").delay()
    assert drain(app) == 0
    assert (job.state, job.record.attempt) == (JobState.FAILED, 2)
    assert job.record.failure.type.endswith("SoftTimeLimit")
    assert later.get(0) == "ran"


class Connection(Middleware):
    def injects(self, task):
        return {"db"} & set(task.declared_signature.parameters)

    def provide(self, task, stack):
        stack.callback(self.roll_back)
        return {"db": "connection"}

    def roll_back(self):
        raise OSError("another command is already in progress")


def test_a_timeout_ends_its_child_and_is_not_hidden_by_a_failed_teardown(make_app):
    app = make_app()
    app.add_middleware(Connection())
    pid = app.task(name="pid", timeout=60)(lambda: os.getpid())
    query = app.task(name="query", timeout=0.2, hard_timeout=90)(lambda db: hang())
    before, job, after = pid.delay(), query.delay(), pid.delay()
    assert drain(app) == 0
    assert job.record.failure.type.endswith("SoftTimeLimit")
    assert before.get(0) != after.get(0)


def test_a_hard_timeout_replaces_the_grace(make_app, short_grace):
    app = make_app()
    job = app.task(name="body", timeout=0.05, hard_timeout=0.5)(block_signals).delay()
    assert drain(app) == 0
    assert job.record.failure.type.endswith("HardTimeLimit")


def test_a_named_pool_lets_a_task_catch_its_timeout_and_go_on(make_app, monkeypatch):
    monkeypatch.setattr("taskmq.pools.processes.termination.TIMEOUT_GRACE", 0)
    app = make_app(pool="processes")
    job = app.task(name="body", timeout=0.5)(swallow).delay()
    assert drain(app) == 0
    assert job.get(0) == "all sent"


def test_a_task_can_answer_its_timeout_with_a_retry(make_app):
    app = make_app()

    @app.task(timeout=0.5, hard_timeout=90)
    def send():
        if current_task().attempt == 1:
            swallow()
            current_task().retry(delay=0)
        return current_task().attempt

    job = send.delay()
    assert drain(app) == 0
    assert job.get(0) == 2


@pytest.mark.parametrize("uses_steps", [False, True])
def test_work_that_has_swallowed_the_timeout_is_not_recorded(make_app, uses_steps):
    app = make_app()

    def send(number):
        with suppress(Exception):
            if (number, current_task().attempt) == (1, 1):
                hang()
            return number

    @app.task(timeout=1, hard_timeout=90, retry=Retry(delays=[0, 0]))
    def send_all():
        ctx, state = current_task(), {"sent": []}
        if uses_steps:
            return [ctx.step(f"send-{number}", send, number) for number in range(3)]
        for number in ctx.iterate("mails", range(3), state=state):
            state["sent"].append(send(number))
        return state["sent"]

    job = send_all.delay()
    assert drain(app) == 0
    assert job.get(0) == [0, 1, 2]


def test_a_new_interpreter_knows_that_timeouts_are_final(tmp_path):
    (tmp_path / "shop.py").write_text(
        "import contextlib, time, taskmq\n"
        "app = taskmq.App(taskmq.Config(\n"
        "    transport='sqlite:///jobs.db', start_method='spawn', concurrency=1))\n"
        "@app.task(timeout=0.2, hard_timeout=90)\n"
        "def send():\n"
        "    with contextlib.suppress(Exception):\n"
        "        time.sleep(3600)\n"
    )
    script = (
        "import shop; from taskmq.cli.main import main; job = shop.send.delay();"
        "main(['worker', '--app', 'shop:app', '--until-idle']); print(job.record.failure.type)"
    )
    command = [sys.executable, "-c", script]
    output = subprocess.check_output(command, cwd=tmp_path, text=True, timeout=PATIENCE)
    assert output.strip().endswith("SoftTimeLimit")


@pytest.mark.parametrize("limit", ["timeout", "hard_timeout"])
def test_a_named_threads_pool_runs_a_call_with_a_limit_in_a_thread(make_app, limit):
    app = make_app(pool="threads")
    job = app.task(name="pid")(lambda: os.getpid()).options(**{limit: 60}).delay()
    assert drain(app) == 0
    assert job.get(0) == os.getpid()


class WithAsyncHook(Task):
    async def before_start(self, ctx):
        await asyncio.sleep(0)


@pytest.mark.parametrize("base", [None, WithAsyncHook])
def test_eager_mode_applies_the_timeout_of_an_async_task(make_app, base):
    app = make_app()

    @app.task(timeout=60, base=base)
    async def nap(seconds):
        await asyncio.sleep(seconds)

    with eager(app):
        assert nap.delay(0).state is JobState.SUCCEEDED
        job = nap.options(timeout=0.01).delay(3600)
        assert job.record.failure.type.endswith(SoftTimeLimit.__name__)
