"""``unique`` and ``debounce`` on native tasks. The conformance suite covers the stores."""

import sqlite3
from contextlib import closing

import psycopg
import pytest

from taskmq import App, Config, ConfigError
from taskmq.jobs.envelope import Sealed
from taskmq.payloads.sweep import sweep
from taskmq.plugins import open_transport
from taskmq.testing import FakeClock, TransportWrapper, worker_for
from taskmq.transport import Capabilities, Reservation
from taskmq.workflow import group


def define(app, ran=None, **options):
    @app.task(name="reindex", unique="{shop}", **options)
    def reindex(shop, version=0):
        if ran is not None:
            ran.append((shop, version))
        return version

    return reindex


def reserve(app):
    wanted = Reservation(queues={"default": 1}, worker="w", lease=60.0, limit=9)
    return [delivery.job_id for delivery in app.transport.reserve(wanted)]


def test_a_call_returns_the_waiting_job_of_its_key():
    app, ran = App(Config(transport="memory://")), []
    reindex = define(app, ran)
    first, again, other = reindex.delay("a", 1), reindex.delay(shop="a"), reindex.delay("b")
    assert (again.id, again.created, other.created) == (first.id, False, True)
    with worker_for(app) as worker:
        worker.run_until_idle()
    assert (ran, again.get(0)) == ([("a", 1), ("b", 0)], 1)
    assert reindex.delay("a").created


def test_a_call_can_name_its_key_or_opt_out():
    reindex = define(App(Config(transport="memory://")))
    first = reindex.delay("a")
    assert reindex.call("b").options(unique="a").submit().id == first.id
    assert reindex.call("a").options(unique=False).submit().id != first.id


def test_submit_many_merges_each_call_by_its_own_key():
    results = define(App(Config(transport="memory://"))).submit_many([("a",), ("b",), ("a",)])
    assert [each.created for each in results] == [True, True, False]
    assert results[2].id == results[0].id


@pytest.mark.cell("unique", "canvases")
@pytest.mark.cell("debounce", "canvases")
def test_jobs_of_a_workflow_are_never_merged():
    app = App(Config(transport="memory://"))
    reindex = define(app, debounce=60)
    reindex.delay("a")
    run = group([reindex.call("a", 1), reindex.call("a", 2)]).submit()
    with worker_for(app) as worker:
        worker.run_until_idle()
    assert run.get(0) == [1, 2]


def test_debounce_runs_the_last_call_after_a_pause_or_the_longest_wait():
    app, ran = App(Config(transport="memory://"), clock=FakeClock()), []
    reindex = define(app, ran, debounce=3, debounce_max_wait=7)
    with worker_for(app) as worker:
        for version in range(6):
            reindex.delay("a", version)
            worker.advance(2)
        assert ran == [("a", 3)]
        worker.advance(1)
    assert ran == [("a", 3), ("a", 5)]


def test_a_debounced_job_keeps_the_offloaded_arguments_of_its_last_call(tmp_path):
    clock = FakeClock()
    app = App(
        Config(transport="memory://", payload_store=f"file://{tmp_path}", offload_above=100),
        clock=clock,
    )
    reindex = define(app, debounce=3)
    jobs = [reindex.delay("a", letter * 1000) for letter in "xyz"]
    report = sweep(app.transport, app._runtime.offload.store, now=2**40)
    assert (report.kept, report.deleted) == (2, 1)
    with worker_for(app) as worker:
        worker.advance(3)
    assert jobs[0].get(0) == "z" * 1000


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"unique": "{shpo}"}, "unique names 'shpo'.*shop"),
        ({"unique": True}, "unique must be text with arguments by name"),
        ({"debounce": 3}, "debounce needs a unique key"),
        ({"unique": "a", "debounce": 0}, "debounce must be"),
        ({"unique": "a", "unique_until": "done"}, "unique_until must be"),
        ({"unique": "a", "debounce": 3, "unique_until": "finished"}, "add concurrency_key"),
        ({"unique": "a", "debounce": 3, "debounce_max_wait": 2}, "debounce_max_wait=2 needs"),
    ],
)
def test_bad_options_are_refused_when_the_task_is_defined(options, error):
    with pytest.raises(ConfigError, match=error):
        App(Config(transport="memory://")).task(name="reindex", **options)(lambda shop: None)


def test_a_store_without_unique_keys_refuses_the_job():
    class Older(TransportWrapper):
        capabilities = known_capabilities = Capabilities(durable=False, shared=False)

    app = App(Config(), transport=Older(open_transport("memory://")))
    with pytest.raises(ConfigError, match="has a unique key"):
        define(app).delay("a")


def test_a_wrapper_that_reencodes_envelopes_cannot_debounce():
    class Reversing(TransportWrapper):
        def enqueue(self, sealed):
            return super().enqueue([Sealed(each.envelope, each.data[::-1]) for each in sealed])

    app = App(Config(), transport=Reversing(open_transport("memory://")))
    with pytest.raises(ConfigError, match="stores envelopes unchanged; nothing was stored"):
        define(app, debounce=3).delay("a")
    assert app.transport.stats() == []


@pytest.mark.parametrize("limit", [None, 5])
@pytest.mark.parametrize("ending", ["commit", "rollback"])
def test_a_merged_job_waits_for_the_callers_transaction_on_postgres(postgres_url, ending, limit):
    with App(Config(transport=postgres_url)) as app, psycopg.connect(postgres_url) as connection:
        reindex = define(app, concurrency_limit=limit)
        waiting, other = reindex.delay("a"), reindex.delay("b")
        assert reindex.submit("a", connection=connection).id == waiting.id
        assert reserve(app) == [other.id]
        getattr(connection, ending)()
        assert reserve(app) == [waiting.id]


@pytest.mark.cell("debounce", "transactions")
def test_a_rollback_undoes_a_debounced_call_on_sqlite(tmp_path):
    app = App(Config(transport=f"sqlite:///{tmp_path}/jobs.db"), clock=FakeClock())
    with app, closing(sqlite3.connect(tmp_path / "jobs.db")) as connection:
        reindex = define(app, debounce=3)
        job = reindex.delay("a", 1)
        assert reindex.submit("a", 2, connection=connection).id == job.id
        connection.rollback()
        with worker_for(app) as worker:
            worker.advance(3)
        assert job.get(0) == 1
