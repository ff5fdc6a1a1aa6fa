"""The option ``after``: a job waits for jobs that were submitted earlier."""

import asyncio
import sqlite3
from contextlib import closing

import psycopg
import pytest

from taskmq import App, Config, ConfigError, JobState, current_task
from taskmq.errors import JobSkipped, RemoteError, TransportUnavailable, UnknownDependency
from taskmq.plugins import open_transport
from taskmq.testing import TransportWrapper, worker_for
from taskmq.workflow import Workflow, chain, group


def with_note(app):
    app.ran = []
    app.note = app.task(name="note")(lambda value: app.ran.append(value) or value)
    return app


@pytest.fixture
def app(each_store):
    with App(Config(transport=each_store)) as app:
        yield with_note(app)


def drain(app):
    with worker_for(app) as worker:
        worker.run_until_idle()
    return app.ran


def test_every_kind_of_submit_waits(app):
    note = app.note
    first = note.submit("first", eta="1d")

    def later(value):
        return note.call(value).options(after=iter([first])).options(priority=9)

    app.task(name="parent")(lambda: current_task().run("child", later("child"))).delay()
    app.task(name="replaced")(lambda: current_task().replace(later("replacement"))).delay()
    later("one").options(key="k").submit()
    asyncio.run(later("async").asubmit())
    note.submit_many([("a",), ("b",)], after=first.id)
    steps = chain(note.call("head"), note.partial().options(after=[first])).submit()
    assert drain(app) == ["head"]
    first.run_now()
    assert drain(app)[1] == "first"
    assert sorted(app.ran[2:]) == ["a", "async", "b", "child", "head", "one", "replacement"]
    assert steps.get(0) == "head"
    assert later("late").submit().state is JobState.QUEUED


def test_groups_and_workflows_are_waited_for(app):
    flow = Workflow()
    flow.add(app.note, flow.add(app.note, "node"))
    earlier = [flow.submit(), group(app.note.call(n) for n in (1, 2)).submit()]
    app.note.call("last").options(after=earlier, priority=9).submit()
    assert drain(app).index("last") == 4


def test_a_failure_skips_the_job_until_its_replay(app):
    divisors = [1, 0]
    failing = app.task(name="divide")(lambda: 1 / divisors.pop()).delay()
    drain(app)
    job = app.note.call("after").options(after=[failing]).submit()
    with pytest.raises(JobSkipped, match="ZeroDivisionError"):
        job.get(0)
    app.dead_letters.replay(failing.id)
    assert drain(app) == ["after"]


def test_an_unknown_or_forgotten_job_is_an_error(app):
    gone = app.note.delay("gone")
    drain(app)
    assert gone.forget()
    for earlier in (gone.id, "unknown"):
        call = app.note.call(1).options(after=[earlier])
        with pytest.raises(UnknownDependency, match=earlier):
            app.submit_many([app.note.call(2), call])
    replaced = app.task(name="replaced")(lambda: current_task().replace(call)).delay()
    assert drain(app) == ["gone"]
    with pytest.raises(RemoteError, match="unknown"):
        replaced.get(0)


def test_bad_values_are_refused():
    app = with_note(App(Config()))
    call = app.note.call(1)
    for value in ([call], [None], 3, [""], b"id"):
        with pytest.raises(ConfigError, match="after"):
            call.options(after=value)
    with pytest.raises(ConfigError, match="cannot wait for itself"):
        call.options(id="a").options(after="a")
    with pytest.raises(ConfigError, match="unique=False"):
        call.options(unique="key", after=[call.submit()]).submit()
    assert call.options(after=[]).submit().state is JobState.QUEUED


@pytest.mark.parametrize("database", ["sqlite", "postgres"])
def test_jobs_in_the_outbox_can_be_waited_for(database, each_store, request, tmp_path):
    if database == "sqlite":
        url, opened = f"sqlite:///{tmp_path}/shop.db", sqlite3.connect(tmp_path / "shop.db")
    else:
        url = request.getfixturevalue("postgres_url")
        opened = psycopg.connect(url)
    with App(Config(transport=each_store, outbox=url)) as app, closing(opened):
        note = with_note(app).note
        stored = note.submit("stored", key="k", eta="1d")
        duplicate = note.submit("stored", key="k", connection=opened)
        second = note.call("second").options(after=[duplicate]).submit(connection=opened)
        third = note.call("third").options(after=[stored, second]).submit(connection=opened)
        with pytest.raises(UnknownDependency, match="nobody"):
            note.call("never").options(after=["nobody"]).submit(connection=opened)
        opened.commit()
        note.call("fourth").options(after=[third, duplicate], priority=9).submit()
        assert drain(app) == []
        stored.run_now()
        assert drain(app) == ["stored", "second", "third", "fourth"]


def test_a_spooled_duplicate_can_be_waited_for(each_store, tmp_path):
    class Store(TransportWrapper):
        is_down = False

        def enqueue(self, sealed):
            if self.is_down:
                raise TransportUnavailable("the store is down")
            return super().enqueue(sealed)

    store = Store(open_transport(each_store))
    with App(Config(spool=str(tmp_path / "spool.db")), transport=store) as app, closing(store):
        note = with_note(app).note
        note.submit("first", key="k")
        store.is_down = True
        duplicate = note.submit("first", key="k")
        note.call("second").options(after=[duplicate], priority=9).submit()
        app.spool.close()
        store.is_down = False
        assert app.spool.flush().stored == 2
        note.call("third").options(after=[duplicate], priority=5).submit()
        assert drain(app) == ["first", "second", "third"]
