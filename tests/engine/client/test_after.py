"""The option ``after``: a job waits for jobs that were submitted earlier."""

import asyncio
import base64
import sqlite3
from contextlib import closing

import psycopg
import pytest

from taskmq import App, Config, ConfigError, JobState, current_task
from taskmq.admin.masking.redaction import Redaction
from taskmq.errors import JobSkipped, RemoteError, TransportUnavailable, UnknownDependency
from taskmq.plugins import open_transport
from taskmq.testing import FakeClock, TransportWrapper, worker_for
from taskmq.workflow import Workflow, WorkflowRun, chain, group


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
    app = with_note(App(Config(transport="memory://")))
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


def with_payment(app):
    """``pay`` waits for `release`, and then fails while the app ``declines``."""
    app.declines = False

    @app.task(name="pay", queue="payments")
    def pay(_=None):
        if app.declines:
            raise PermissionError
        app.ran.append("pay")

    def order():
        flow = Workflow()
        early = flow.add(app.note, "order")
        flow.add(pay, early)
        flow.on_error(app.note)
        flow.finally_(app.task(name="clean")(lambda: None))
        flow.returns(early)
        return flow

    extends = app.task(name="extends")(lambda: current_task().extend(pay.call()))
    deep = app.task(name="deep")(lambda: current_task().extend(extends.call().options(id="own")))
    replaces = app.task(name="replaces")(lambda: current_task().replace(extends.call()))
    early = app.task(name="early")(lambda: current_task().replace(order()))
    app.pause("payments")
    return {
        "returns": lambda: WorkflowRun.find(app, order().submit().id),
        "extend": extends.delay,
        "nested extend": deep.delay,
        "chain": chain(app.note.call("order"), extends.call()).submit,
        "group": group(app.note.call("order"), extends.call()).submit,
        "replace": replaces.delay,
        "replace with returns": early.delay,
    }


def release(app):
    app.resume("payments")
    return drain(app)


@pytest.mark.parametrize(
    "kind",
    ["returns", "extend", "nested extend", "chain", "group", "replace", "replace with returns"],
)
def test_all_that_an_earlier_job_has_added_is_waited_for(app, kind):
    earlier = with_payment(app)[kind]()
    drain(app)
    ship = app.note.call("ship").options(after=[earlier])
    jobs = [ship.submit(), asyncio.run(ship.asubmit()), chain(ship).submit()]
    assert {job.state for job in jobs} == {JobState.WAITING}
    app.declines = True
    assert "ship" not in release(app)
    assert {job.state for job in [*jobs, ship.submit()]} == {JobState.SKIPPED}
    app.declines = False
    (payment,) = app.dead_letters.list()
    app.dead_letters.replay(payment.id)
    assert drain(app)[-5:] == ["pay", *["ship"] * 4]


def test_the_added_jobs_of_a_merged_call_are_waited_for(each_store, tmp_path):
    with (
        App(Config(transport=each_store, outbox=f"sqlite:///{tmp_path}/shop.db")) as app,
        closing(sqlite3.connect(tmp_path / "shop.db")) as connection,
    ):
        with_payment(with_note(app))
        order = app.call("extends").options(key="order 1")
        order.submit()
        with connection:
            connection.execute("BEGIN")
            duplicate = order.submit(connection=connection)
        alias = duplicate.id
        drain(app)
        ship = app.note.call("ship").options(after=[alias]).submit()
        assert ship.state is JobState.WAITING
        app.declines = True
        assert release(app) == []
        app.declines = False
        (payment,) = app.dead_letters.list()
        app.dead_letters.replay(payment.id)
        assert drain(app) == ["pay", "ship"]


@pytest.mark.parametrize(("declines", "state"), [(False, "SUCCEEDED"), (True, "SKIPPED")])
@pytest.mark.parametrize("kind", ["extend", "replace with returns"])
def test_the_worker_checks_for_jobs_that_the_submit_has_missed(kind, declines, state, monkeypatch):
    with App(Config(transport="memory://"), clock=FakeClock()) as app:
        earlier = with_payment(with_note(app))[kind]()
        ship = app.note.call("ship").options(after=[earlier])
        if kind == "extend":
            drain(app)
            monkeypatch.setattr("taskmq.transport.earlier_jobs._unmet", lambda _: [])
        jobs = [ship.submit(), chain(ship).submit()]
        monkeypatch.undo()
        assert "ship" not in drain(app)
        app.declines = declines
        release(app)
        app._runtime.clock.advance(1)
        assert ("ship" in drain(app)) != declines
        assert [job.state for job in jobs] == [state] * 2
        if declines:
            with pytest.raises(JobSkipped):
                jobs[0].get(0)


def test_a_job_that_would_wait_for_one_behind_it_in_its_key_is_a_dead_letter(app):
    post = app.task(name="post", concurrency_key="ann", ordered=True)(lambda x: app.ran.append(x))

    @app.task(name="checkout")
    def checkout():
        flow = Workflow()
        invoice = flow.add(app.note, "invoice")
        flow.add(post, "charge", after=[invoice])
        flow.returns(invoice)
        return current_task().replace(flow)

    statement = post.call("statement").options(after=[checkout.delay()]).submit()
    assert drain(app) == ["invoice", "charge"]
    assert statement.record.dead_reason == "deadlock"
    app.dead_letters.replay(statement.id)
    assert drain(app) == ["invoice", "charge", "statement"]


def test_a_job_does_not_start_while_its_earlier_jobs_cannot_be_read():
    class Store(TransportWrapper):
        is_down = False

        def around(self, operation, call):
            if self.is_down and operation in ("get", "find"):
                raise TransportUnavailable("the store is down")
            return call()

    clock = FakeClock()
    store = Store(open_transport("memory://", clock=clock))
    with App(Config(), transport=store, clock=clock) as app:
        first = with_note(app).note.delay("first")
        second = app.note.call("second").options(after=[first])
        second.submit()
        store.is_down = True
        with pytest.raises(TransportUnavailable):
            second.submit()
        assert drain(app) == ["first"]
        store.is_down = False
        clock.advance(60)
        assert drain(app) == ["first", "second"]


def test_added_jobs_may_wait_for_the_job_that_adds_them(app):
    @app.task(name="parent")
    def parent(root=None):
        ctx = current_task()
        note = app.note.call(2 if root else 1).options(after=[root or ctx.id])
        return ctx.extend(note) if root else ctx.extend(note, parent.call(ctx.id))

    parent.delay()
    assert sorted(drain(app)) == [1, 2]


def test_a_workflow_is_waited_for_after_one_of_its_ends_was_deleted(app):
    flow = Workflow()
    early = flow.add(app.note, "early")
    flow.add(app.note.call(early).options(result_ttl=0))
    flow.returns(early)
    run = flow.submit()
    drain(app)
    assert app.note.call("last").options(after=[run]).submit().state is JobState.QUEUED


@pytest.mark.parametrize(
    "config",
    [
        {},
        {"keep_arguments": 100},
        {"encryption_keys": [base64.urlsafe_b64encode(bytes(range(32))).decode()]},
    ],
)
def test_the_added_ids_are_kept_beside_the_arguments(config):
    with App(Config(transport="memory://", **config)) as app:
        later = with_note(app).note.call(1).options(eta="1d")
        job = app.task(name="parent")(lambda password: current_task().extend(later)).delay("secret")
        drain(app)
        assert (b"secret" in job.record.envelope) == ("keep_arguments" in config)
        assert Redaction(app._runtime, None, job.record).lacks_secrets != (
            "keep_arguments" in config
        )
        assert app.note.call(2).options(after=[job]).submit().state is JobState.WAITING
