"""Connections are shared, waited for, and given back."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import psycopg
import pytest
from tests.servers import fresh_name
from tests.waiting import PATIENCE, wait_for, wait_for_success

from taskmq import App, Config, JobState, current_task
from taskmq.base.clock import SystemClock
from taskmq.base.deadlines import left
from taskmq.errors import JobCancelled, ResultTimeout, TransportBusy
from taskmq.jobs import active_job
from taskmq.jobs.envelope import load
from taskmq.pools.processes.forkserver_client import warn_of_threads
from taskmq.tasks.context import TaskContext, active_context
from taskmq.transports.postgres import from_url, listener, pool
from taskmq.worker import Worker
from taskmq.workflow import group

from .jobs import job, wanted
from .lock_timeouts import hasten_lock_timeouts

SESSIONS = """
SELECT count(*) FROM pg_stat_activity
WHERE datname = current_database() AND application_name = 'taskmq'
"""
BLOCK = "SELECT 1 FROM pg_advisory_xact_lock(7)"
LIMIT = 4


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch):
    monkeypatch.setattr(pool, "CHECK_INTERVAL", 0.02)
    monkeypatch.setattr(pool, "CROWDED_LIFETIME", 0.05)


@pytest.fixture
def admin(postgres_url):
    with psycopg.connect(postgres_url, autocommit=True) as connection:
        yield connection


@pytest.fixture
def open_store(postgres_url):
    with ExitStack() as stack:
        yield lambda url=postgres_url, timeout=60: stack.enter_context(
            closing(from_url(f"{url}?timeout={timeout}", clock=SystemClock()))
        )


@pytest.fixture
def limited_url(postgres_url, admin, open_store):
    """The URL of a user who may have `LIMIT` connections."""
    with closing(open_store()) as owner:
        owner.database.prepare()
    name = fresh_name().replace("-", "_")
    admin.execute(f"CREATE ROLE {name} LOGIN CONNECTION LIMIT {LIMIT} IN ROLE pg_write_all_data")
    admin.execute(f"GRANT pg_read_all_data TO {name}")
    yield postgres_url.replace("postgres@", f"{name}@")
    admin.execute(f"DROP ROLE {name}")


def sessions(admin):
    return admin.execute(SESSIONS).fetchone()[0]


def connect_when_free(url):
    """A closed session counts for a moment, even after it has left ``pg_stat_activity``."""
    return wait_for_success(lambda: psycopg.connect(url), psycopg.OperationalError, "a connection")


def burst(store, admin, size):
    admin.execute("SELECT pg_advisory_lock(7)")
    with ThreadPoolExecutor(size) as threads:
        calls = [threads.submit(store.database.call, BLOCK) for _ in range(size)]
        wait_for(lambda: len(store.database.pids) == size)
        admin.execute("SELECT pg_advisory_unlock(7)")
        assert [each.result(PATIENCE) for each in calls] == [[(1,)]] * size


@pytest.mark.parametrize(("is_worker", "kept"), [(False, 0), (True, 1)])
def test_idle_connections_are_closed(open_store, admin, monkeypatch, is_worker, kept):
    monkeypatch.setattr(pool, "URGENT_AFTER", 0.01)
    store = open_store()
    if is_worker:
        store.reserve(wanted())
    burst(store, admin, 4)
    monkeypatch.setattr(pool, "SURPLUS_IDLE_TIMEOUT", 0.0)
    monkeypatch.setattr(pool, "LAST_IDLE_TIMEOUT", 0.0)
    wait_for(lambda: store.database.pool._closer is None)
    wait_for(lambda: sessions(admin) == kept)
    assert store.enqueue([job()])[0].created


def test_the_listening_connection_is_closed_after_the_last_listener(open_store, admin, monkeypatch):
    monkeypatch.setattr(listener, "UNSUBSCRIBE_AFTER", 0.01)
    store, sealed = open_store(), job()
    store.enqueue([sealed])
    store.listen(jobs=["unknown"]).close()
    wait_for(lambda: store._hub.wake_thread() or sessions(admin) == 1)
    again = store.listen(jobs=[sealed.envelope.id])
    store.revoke([sealed.envelope.id])
    assert again.wait(PATIENCE)


def test_more_processes_and_threads_than_the_server_allows_lose_no_call(open_store, limited_url):
    stores = [open_store(limited_url) for _ in range(2 * LIMIT)]
    with ThreadPoolExecutor(4 * len(stores)) as threads:
        answers = threads.map(lambda store: store.enqueue([job()]), stores * 20, timeout=PATIENCE)
        assert sum(answer.created for (answer,) in answers) == 20 * len(stores)


def test_the_last_connections_of_a_server_are_left_to_the_application(
    open_store, limited_url, admin
):
    for _ in range(LIMIT):
        open_store(limited_url).enqueue([job()])
    wait_for(lambda: sessions(admin) < LIMIT)
    connect_when_free(limited_url).close()


def test_a_server_that_stays_full_is_named_as_such(open_store, limited_url):
    with ExitStack() as stack:
        for _ in range(LIMIT):
            stack.enter_context(psycopg.connect(limited_url))
        with pytest.raises(TransportBusy, match="has no connection left"):
            open_store(limited_url, timeout=0.3).enqueue([job()])


def test_a_submit_in_a_job_outlasts_a_held_key(postgres_url, caplog, monkeypatch):
    hasten_lock_timeouts(monkeypatch)
    app = App(Config(transport=f"{postgres_url}?timeout={PATIENCE}", publish_timeout=PATIENCE))
    child = app.task(name="child")(lambda: 1)
    parent = app.task(name="parent")(lambda: child.submit(key="k").id)
    with app, psycopg.connect(postgres_url) as transaction, ThreadPoolExecutor(1) as threads:
        first = child.submit(key="k", connection=transaction)
        stored = parent.delay()
        working = threads.submit(Worker(app).run_until_idle, PATIENCE)
        try:
            wait_for(lambda: "waiting for the store" in caplog.text)
        finally:
            transaction.commit()
        working.result(PATIENCE)
        assert stored.get(0) == first.id


@contextmanager
def job_on_a_full_server(url, call, **options):
    """Run ``call(app, other)`` in a job, once no connection is left. Yields its future, and a
    function that frees the connections."""
    app = App(Config(transport=f"{url}?timeout={PATIENCE}", publish_timeout=PATIENCE))
    other = app.task(name="other", **options)(lambda: 1).submit()
    app.transport.database.pool.discard_idle()
    with (
        pytest.MonkeyPatch.context() as patch,
        app,
        ExitStack() as connections,
        ThreadPoolExecutor(1) as threads,
    ):
        with closing(from_url(url, clock=SystemClock())) as store:
            (delivery,) = store.reserve(wanted(queues=["default"]))
        context = TaskContext(app, delivery, load(delivery.envelope), clock=app._runtime.clock)

        def run():
            active_context.set(context)
            return call(app, other)

        # Only the wait for a connection is short. A call that has got one may take its time.
        patch.setattr(pool, "left", lambda most: left(min(most, 0.5)))
        for _ in range(LIMIT):
            connections.enter_context(connect_when_free(url))
        try:
            yield threads.submit(run), connections.close
        finally:
            context.cancelled = True


CALLS = {
    "state": lambda app, other: other.state is JobState.RUNNING,
    "progress": lambda app, other: other.progress is None,
    "signal": lambda app, other: other.signal("go") is None,
    "revoke": lambda app, other: other.revoke(),
    "submit": lambda app, other: app.tasks["other"].submit().created,
    "workflow": lambda app, other: group(app.tasks["other"].call()).submit().results,
    "size": lambda app, other: app.transport.stats(),
}


@pytest.mark.parametrize("name", CALLS)
def test_a_call_in_a_job_outlasts_a_full_server(limited_url, caplog, name):
    with job_on_a_full_server(limited_url, CALLS[name]) as (outcome, free):
        wait_for(lambda: "waiting for the store" in caplog.text or outcome.done())
        free()
        assert outcome.result(PATIENCE)


def test_a_call_in_a_job_fails_if_the_server_stays_full(limited_url, monkeypatch):
    monkeypatch.setattr(active_job, "BUSY_TIMEOUT", 0.1)
    with job_on_a_full_server(limited_url, CALLS["state"]) as (outcome, _):
        assert isinstance(outcome.exception(PATIENCE), TransportBusy)


def test_a_cancelled_job_stops_waiting_for_a_full_server(limited_url, caplog):
    with job_on_a_full_server(limited_url, CALLS["state"]) as (outcome, _):
        wait_for(lambda: "waiting for the store" in caplog.text)
    assert isinstance(outcome.exception(0), JobCancelled)


def test_a_job_stops_waiting_for_a_full_server_at_its_deadline(limited_url):
    with job_on_a_full_server(limited_url, CALLS["submit"], timeout=2) as (outcome, _):
        assert isinstance(outcome.exception(PATIENCE), TransportBusy)


def test_a_cancelled_async_submit_stops_waiting_for_a_full_server(limited_url, caplog):
    async def give_up(app):
        submit = asyncio.ensure_future(app.tasks["other"].asubmit())
        await asyncio.to_thread(wait_for, lambda: "waiting for the store" in caplog.text)
        submit.cancel()

    with job_on_a_full_server(limited_url, lambda app, _: asyncio.run(give_up(app))) as (run, _):
        assert run.exception(PATIENCE) is None  # asyncio.run waits for the submit's thread


def test_a_wait_in_a_job_keeps_its_timeout_on_a_full_server(limited_url):
    with job_on_a_full_server(limited_url, lambda app, other: other.get(0.1)) as (outcome, _):
        assert isinstance(outcome.exception(PATIENCE), ResultTimeout)


def test_a_progress_report_does_not_wait_for_a_full_server(limited_url, caplog):
    with job_on_a_full_server(limited_url, lambda *_: current_task().progress()) as (outcome, _):
        outcome.result(PATIENCE)
    assert "was not stored" in caplog.text


def test_the_closing_thread_causes_no_warning_before_a_fork(open_store, monkeypatch, caplog):
    store = open_store()
    store.enqueue([job()])
    threads = [threading.current_thread(), store.database.pool._closer]
    monkeypatch.setattr(threading, "enumerate", lambda: threads)
    warn_of_threads()
    assert not caplog.records
