"""Unique and debounced Celery tasks together with other features."""

import sqlite3
import threading
from contextlib import ExitStack, closing
from datetime import datetime, timedelta, timezone

import psycopg
import pytest
from tests.waiting import PATIENCE, wait_for

import taskmq
from celery import Celery, chain, signals, xmap
from celery._bridge.engine import engine_for
from celery.contrib.testing.worker import start_worker
from celery.exceptions import ImproperlyConfigured, TaskRevokedError
from taskmq.errors import TransportUnavailable
from taskmq.records import JobFilter

HOUR = 3600
UNTIL_FINISHED = {"unique": "{{one}}", "unique_until": "finished"}
DEBOUNCED = {"unique": "{{one}}", "debounce": 0.01}
BOTH = pytest.mark.parametrize("options", [UNTIL_FINISHED, DEBOUNCED], ids=["unique", "debounce"])


@pytest.fixture
def app(request, redis_url, tmp_path):
    """The result backend is separate from the job store, so it is written first."""
    kind, store = getattr(request, "param", "sqlite"), f"sqlite:///{tmp_path}/jobs.db"
    broker = store if kind == "sqlite" else request.getfixturevalue(f"{kind}_url")
    with Celery("unique", broker=broker, backend=redis_url, set_as_current=False) as app:
        if kind == "rabbitmq":
            app.conf.broker_transport_options = {"state": store}
        yield app


@pytest.fixture
def connect(request):
    def connect(signal, receiver):
        signal.connect(receiver, weak=False)
        request.addfinalizer(lambda: signal.disconnect(receiver))

    return connect


def define(app, options, body=lambda self, version: version, **more):
    return app.task(name="sync", shared=False, bind=True, taskmq=options, **more)(body)


def running(app):
    return start_worker(app, perform_ping_check=False, shutdown_timeout=PATIENCE)


def jobs(app):
    return engine_for(app).transport.find(JobFilter(task="sync"))


@pytest.mark.parametrize(
    "app", ["redis", "redis_without_lua", "postgres", "rabbitmq"], indirect=True
)
def test_a_call_for_now_wakes_a_worker_for_a_job_with_a_countdown(app):
    sync = define(app, {"unique": "{{one}}"})
    with running(app):
        later = sync.apply_async((1,), countdown=HOUR)
        now = sync.delay(2)
        assert (now.id, now.get(PATIENCE)) == (later.id, 1)


def before_next_backend_read(app, monkeypatch, action):
    """Hold up a sender between the merge of its call and its check for a result."""
    backend = app.backend
    read = backend.get_task_meta

    def delayed_read(task_id):
        monkeypatch.setattr(backend, "get_task_meta", read)
        action()
        return read(task_id)

    monkeypatch.setattr(backend, "get_task_meta", delayed_read)


@pytest.mark.pairs("app", "options", "divisor", "is_native")
@pytest.mark.parametrize(
    "app", ["sqlite", "redis", "redis_without_lua", "postgres", "rabbitmq"], indirect=True
)
@pytest.mark.parametrize("options", [{"unique": "{{one}}"}, DEBOUNCED], ids=["unique", "debounce"])
@pytest.mark.parametrize("divisor", [1, 0], ids=["success", "failure"])
@pytest.mark.parametrize("is_settled", [False, True], ids=["running", "settled"])
@pytest.mark.parametrize("is_native", [False, True], ids=["celery task", "native task"])
def test_a_call_stays_with_a_task_that_ends_right_after_the_merge(
    app, monkeypatch, connect, options, divisor, is_settled, is_native
):
    has_run, may_settle = threading.Event(), threading.Event()
    connect(signals.task_postrun, lambda **_: (has_run.set(), may_settle.wait(PATIENCE)))
    if is_native:
        sync = app.engine.task(name="sync", **options)(lambda divisor: 2 // divisor)
    else:
        sync = define(app, options, lambda self, divisor: 2 // divisor)
    first = sync.delay(divisor)

    def run_first():
        worker.enter_context(running(app))
        worker.callback(may_settle.set)
        assert has_run.wait(PATIENCE)
        if is_settled:
            worker.close()
        assert app.AsyncResult(first.id).ready()

    with ExitStack() as worker:
        before_next_backend_read(app, monkeypatch, run_first)
        assert sync.delay(divisor).id == first.id
    assert has_run.is_set()


@pytest.mark.parametrize("app", ["sqlite", "redis", "postgres"], indirect=True)
def test_a_call_leaves_a_replayed_task_that_starts_right_after_the_merge(app, monkeypatch, connect):
    has_started, may_run = threading.Event(), threading.Event()
    sync = define(app, {"unique": "{{one}}"}, lambda self, divisor: 2 // divisor)
    with running(app):
        dead = sync.delay(0)
        wait_for(lambda: jobs(app)[0].state == "FAILED")
    engine_for(app).dead_letters.replay(dead.id)
    connect(signals.task_prerun, lambda **_: (has_started.set(), may_run.wait(PATIENCE)))

    def start_replay():
        worker.enter_context(running(app))
        assert has_started.wait(PATIENCE)

    with ExitStack() as worker:
        before_next_backend_read(app, monkeypatch, start_replay)
        result = sync.delay(1)
        may_run.set()
        assert result.get(PATIENCE) == 2


def test_a_call_gets_its_own_task_if_the_merged_job_cannot_be_read(app, monkeypatch, caplog):
    def refuse(job_ids):
        raise TransportUnavailable("the store is down")

    sync = define(app, {"unique": "{{one}}"})
    first = sync.delay(1)
    app.backend.mark_as_done(first.id, 1)
    monkeypatch.setattr(engine_for(app).transport, "get", refuse)
    assert sync.delay(2).id != first.id
    assert "the store is down" in caplog.text


@pytest.mark.extended_cases("success-native task", "failure-celery task")
@pytest.mark.parametrize("is_native", [False, True], ids=["celery task", "native task"])
@pytest.mark.parametrize("first", [1, 0], ids=["success", "failure"])
def test_a_call_is_not_merged_into_a_task_whose_result_is_visible(app, connect, first, is_native):
    may_settle = threading.Event()
    connect(signals.task_postrun, lambda **_: may_settle.wait(PATIENCE))
    if is_native:
        sync = app.engine.task(name="sync", **UNTIL_FINISHED)(lambda version: 2 // version)
    else:
        sync = define(app, UNTIL_FINISHED, lambda self, version: 2 // version)
    with running(app):
        try:
            done = sync.delay(first)
            done.get(PATIENCE, propagate=False)
            second, third = sync.delay(2), sync.delay(2)
        finally:
            may_settle.set()
        assert done.id != second.id == third.id
        assert second.get(PATIENCE) == 1


def test_a_call_gets_its_own_task_if_the_backend_cannot_be_read(app, monkeypatch, caplog):
    def refuse(task_id):
        raise ConnectionError("the backend is down")

    sync = define(app, UNTIL_FINISHED)
    first = sync.delay(1)
    monkeypatch.setattr(app.backend, "get_task_meta", refuse)
    assert sync.delay(2).id != first.id
    assert f"Cannot tell whether task {first.id} has finished" in caplog.text


@pytest.mark.extended_cases("plain-unique", "with a publish signal-debounce")
@pytest.mark.cell("unique", "retries")
@pytest.mark.cell("debounce", "retries")
@pytest.mark.cell("unique", "replace")
@pytest.mark.cell("debounce", "replace")
@BOTH
@pytest.mark.parametrize("is_observed", [False, True], ids=["plain", "with a publish signal"])
def test_a_task_can_retry_replace_and_call_itself(app, connect, options, is_observed):
    ran = []

    def body(self, step):
        ran.append(step)
        if step == "retry":
            raise self.retry(("call",), countdown=0)
        if step == "call":
            return self.delay("replace").id
        if step == "replace":
            return self.replace(self.s("call again"))
        return self.delay("end").id if step == "call again" else step

    if is_observed:
        connect(signals.before_task_publish, lambda **_: None)
    sync = define(app, options, body)
    with running(app):
        result = sync.delay("retry")
        for _ in range(2):
            result = app.AsyncResult(result.get(PATIENCE))
        assert result.get(PATIENCE) == "end"
    assert ran == ["retry", "call", "replace", "call again", "end"]


@pytest.mark.cell("unique", "replay")
@pytest.mark.cell("debounce", "replay")
@BOTH
def test_a_call_does_not_get_the_old_failure_of_a_replayed_task(app, options):
    sync = define(app, options, lambda self, version: 2 // version)
    with running(app):
        dead = sync.delay(0)
        dead.get(PATIENCE, propagate=False)
        wait_for(lambda: jobs(app)[0].state == "FAILED")
    engine_for(app).dead_letters.replay(dead.id)
    result = sync.delay(1)
    with running(app):
        assert result.get(PATIENCE) == 2


@pytest.mark.cell("unique", "expiry")
def test_a_task_and_its_retry_have_the_later_expiry_of_its_calls(app):
    def body(self):
        if not self.request.retries:
            raise self.retry(countdown=0)
        return self.request.expires

    sync = define(app, {"unique": "{{one}}"}, body)
    first = sync.apply_async(expires=HOUR)
    assert sync.delay().id == first.id
    with running(app):
        assert first.get(PATIENCE) is None


@pytest.mark.cell("debounce", "expiry")
def test_an_expiry_within_the_debounce_delay_is_refused(app):
    sync = define(app, {"unique": "{{one}}", "debounce": 60}, expires=30)
    with pytest.raises((ImproperlyConfigured, taskmq.ConfigError), match="would never run"):
        sync.delay(1)
    assert jobs(app) == []


@pytest.mark.cell("unique", "revocation")
@pytest.mark.cell("debounce", "revocation")
@BOTH
def test_revoking_a_merged_call_revokes_the_task_and_frees_its_key(app, options):
    sync = define(app, options)
    first, second = sync.delay(1), sync.delay(2)
    second.revoke()
    third = sync.delay(3)
    with running(app):
        assert third.get(PATIENCE) == 3
        with pytest.raises(TaskRevokedError):
            first.get(PATIENCE)


@pytest.mark.cell("unique", "publish hooks")
@pytest.mark.cell("debounce", "publish hooks")
@BOTH
def test_publish_signals_see_each_call_and_their_headers_reach_the_task(app, connect, options):
    before, after = [], []

    def stamp(headers, body, **_):
        headers["request"] = body[0][0]
        before.append(headers["id"])

    class Requests(taskmq.Middleware):
        trace_headers = ("request",)

    app.engine.add_middleware(Requests())
    connect(signals.before_task_publish, stamp)
    connect(signals.after_task_publish, lambda headers, **_: after.append(headers["id"]))
    sync = define(app, options, lambda self, version: [version, self.request.get("request")])
    first, second = sync.delay(1), sync.delay(2)
    assert (len(set(before)), after, second.id) == (2, before, first.id)
    with running(app):
        assert second.get(PATIENCE) == ([2, 2] if options is DEBOUNCED else [1, 1])


@pytest.mark.extended_cases("order0-unique", "order1-debounce")
@BOTH
@pytest.mark.parametrize("order", [(True, False), (False, True)])
def test_a_call_that_ignores_its_result_takes_none_from_another(app, options, order):
    sync = define(app, options)
    results = {ignores: sync.apply_async((7,), ignore_result=ignores) for ignores in order}
    with running(app):
        assert results[False].get(PATIENCE) == 7


@pytest.mark.cell("unique", "canvases")
@pytest.mark.cell("debounce", "canvases")
@BOTH
def test_chunks_and_maps_are_refused(app, options):
    sync = define(app, options)
    native = app.engine.task(name="native", **options)(lambda version: version)
    for build in (sync.map, sync.starmap, native.map, lambda items: sync.chunks(items, 2)):
        with pytest.raises(TypeError, match="has keys or limits, which chunks, map and starmap"):
            build([(1,)])
    with pytest.raises(TypeError, match="has keys or limits"):
        xmap(app.signature("sync"), [1])


@pytest.mark.parametrize("is_eager", [False, True])
def test_options_on_a_call_are_refused(app, is_eager):
    app.conf.task_always_eager = is_eager
    plain, options = define(app, None), {"taskmq": {"unique": "{{one}}"}}
    plain.delay(1)
    with pytest.raises(TypeError, match="is not an option of a call"):
        plain.apply_async((1,), **options)
    with pytest.raises(TypeError, match="is not an option of a call"):
        chain(plain.s(1), plain.s().set(**options)).delay()


@pytest.mark.cell("unique", "transactions")
@pytest.mark.parametrize("app", ["postgres"], indirect=True)
def test_a_call_that_meets_a_transaction_gets_the_result_of_its_task(app, postgres_url):
    sync = app.engine.task(name="sync", unique="{{one}}")(lambda version: version)
    with psycopg.connect(postgres_url) as connection:
        first = sync.submit(1, connection=connection)
        second = sync.delay(2)
    assert first.id != second.id
    with running(app):
        assert second.get(PATIENCE) == 1


@pytest.mark.cell("debounce", "transactions")
@pytest.mark.parametrize("is_revoked", [False, True])
def test_the_id_of_a_call_in_the_outbox_leads_to_its_task(app, tmp_path, monkeypatch, is_revoked):
    monkeypatch.setenv("TASKMQ_OUTBOX", f"sqlite:///{tmp_path}/shop.db")
    sync = app.engine.task(name="sync", **DEBOUNCED)(lambda version: version)
    with closing(sqlite3.connect(tmp_path / "shop.db")) as connection, connection:
        ids = [sync.submit(version, connection=connection).id for version in (1, 2)]
    engine_for(app).outbox.flush()
    merged = app.AsyncResult(ids[1])
    if is_revoked:
        merged.revoke()
    with running(app):
        outcome = merged.get(PATIENCE, propagate=False)
    assert isinstance(outcome, TaskRevokedError) if is_revoked else outcome == 2


@pytest.mark.cell("unique", "replay")
def test_a_task_that_waits_for_a_signal_keeps_its_key_and_its_steps(app):
    read = []

    def body(self, version):
        taskmq.current_task().step("read", read.append, version)
        return taskmq.current_task().wait_for("go")

    sync = define(app, UNTIL_FINISHED, body)
    with running(app):
        first = sync.delay(1)
        wait_for(lambda: jobs(app)[0].has_suspended)
        second = sync.delay(2)
        second.signal("go", "done")
        assert (second.id, second.get(PATIENCE), read) == (first.id, "done", [1])


@pytest.mark.cell("unique", "health")
@pytest.mark.cell("debounce", "health")
@pytest.mark.parametrize(
    ("options", "countdowns"),
    [({}, [9 * HOUR, HOUR]), ({"debounce": 60, "debounce_max_wait": HOUR}, [None, 9 * HOUR])],
    ids=["unique", "debounce"],
)
def test_inspect_shows_one_scheduled_task_with_its_real_due_time(app, options, countdowns):
    sync = define(app, {"unique": "{{one}}", **options})
    for countdown in countdowns:
        sync.apply_async((1,), countdown=countdown)
    with running(app):
        replies = wait_for(app.control.inspect(limit=1, timeout=PATIENCE).scheduled)
    ((entry,),) = replies.values()
    assert datetime.fromisoformat(entry["eta"]) < datetime.now(timezone.utc) + timedelta(hours=2)


def test_an_undeclared_header_is_refused_unless_it_is_for_tracing(app, connect):
    def trace(headers, **_):
        own = {"traceparent": headers["id"], "x-datadog-trace-id": headers["id"]}
        headers.update(own, headers=own)

    task = define(app, {"unique": "{{one}}"})
    connect(signals.before_task_publish, trace)
    assert task.delay(1).id == task.delay(1).id
    with pytest.raises(ImproperlyConfigured, match=r"scope_headers = \['schema'\]"):
        task.apply_async([1], headers={"schema": "acme"})
    connect(signals.before_task_publish, lambda headers, **_: headers.update(tenant="acme"))
    with pytest.raises(ImproperlyConfigured, match=r"scope_headers = \['tenant'\]"):
        task.delay(1)
    assert task.apply_async([1], task_id="never merged").id == "never merged"


def test_the_scope_of_middleware_keeps_tenants_apart_in_both_apis(app, connect):
    class Tenants(taskmq.Middleware):
        scope_headers = ("tenant",)

    app.engine.add_middleware(Tenants())
    task, tenants = define(app, {"unique": "{{one}}"}), ["acme", "zeta", "acme"]
    native = app.engine.task(name="native", unique="{n}")(lambda n: n)
    ids = [native.submit(1, headers={"tenant": name}).id for name in tenants]
    ids += [task.apply_async([1], headers={"tenant": name}).id for name in tenants]
    connect(signals.before_task_publish, lambda headers, **_: headers.update(tenant="zeta"))
    ids += [task.delay(1).id]
    assert [ids.index(each) for each in ids] == [0, 1, 0, 3, 4, 3, 4]
