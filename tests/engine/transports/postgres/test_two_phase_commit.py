"""A transaction that has submitted jobs can be prepared, also while a worker is idle."""

from contextlib import closing

import psycopg
import pytest
from tests import services
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config
from taskmq.base.clock import SystemClock
from taskmq.jobs.limits import Capacity
from taskmq.transports.postgres import from_url, standby

from .jobs import drain, ids_of, job

HAS_SLOT = "SELECT cardinality(taskmq.held_slots('q')) > 0"


@pytest.fixture(scope="module")
def url(require_server):
    require_server(services.Postgres.program)
    with services.Postgres({"max_prepared_transactions": 5}) as server:
        yield server.create_database("shop")


def commit_in_two_phases(url, submit):
    with closing(psycopg.connect(url)) as connection:
        connection.tpc_begin("order")
        result = submit(connection)
        connection.tpc_prepare()
        connection.tpc_commit()
    return result


@pytest.mark.parametrize("other_queues", [0, 20])
def test_an_idle_worker_is_woken_after_the_commit(url, other_queues, monkeypatch):
    monkeypatch.setattr(standby, "CHECK_INTERVAL", 10 * PATIENCE)
    queues = ["q", *(f"q{n}" for n in range(other_queues))]
    with (
        closing(from_url(url, clock=SystemClock())) as store,
        closing(store.listen(queues)) as listener,
    ):
        store.database.prepare()
        assert drain(store) == []
        if not other_queues:
            wait_for(lambda: listener.wait(0.01) or store.database.call(HAS_SLOT)[0][0])
        listener.clear()
        jobs = [job(), job(key=job().envelope.id)]
        commit_in_two_phases(url, lambda own: [store.enqueue_within([each], own) for each in jobs])
        assert listener.wait(PATIENCE)
        assert ids_of(drain(store)) == ids_of(jobs)


def test_the_waiter_of_a_dropped_job_is_woken(url):
    oldest, newest = job(), job(Capacity(1, "drop_oldest"))
    with closing(from_url(url, clock=SystemClock())) as store:
        store.enqueue([oldest])
        with closing(store.listen(jobs=ids_of([oldest]))) as listener:
            commit_in_two_phases(url, lambda own: store.enqueue_within([newest], own))
            listener.clear()
            assert ids_of(drain(store)) == ids_of([newest])
            assert listener.wait(PATIENCE)


def test_an_outbox_takes_part(url):
    with App(Config(transport="memory://", outbox=url)) as app:
        task = app.task(name="confirm")(lambda: None)
        commit_in_two_phases(url, lambda own: task.call().submit(connection=own))
        assert all(outbox.table.lacks_wakeups() for outbox in app._runtime.outboxes)
    with closing(psycopg.connect(url)) as connection:
        assert connection.execute("SELECT count(*) FROM taskmq.outbox").fetchone() == (1,)
