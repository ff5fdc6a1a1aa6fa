"""`Middleware.scope_headers` keeps the keys and batches of tenants apart."""

import datetime
import re
import uuid
from contextlib import ExitStack
from contextvars import ContextVar, copy_context

import pytest

from taskmq import App, Config, ConfigError, JobState, Middleware, batch, current_task
from taskmq.base.warn_once import warned
from taskmq.client.buffered_calls import enqueue_late
from taskmq.compat.signals import on_signal
from taskmq.errors import IdempotencyConflict
from taskmq.jobs.envelope import load
from taskmq.schedule import every
from taskmq.scheduler import Schedules
from taskmq.scheduler.template import job_of, template_of
from taskmq.testing import worker_for

POLICIES = {"unique": {"unique": "{n}"}, "debounce": {"unique": "{n}", "debounce": 60}, "key": {}}


class Tenant(Middleware):
    name = "acme"

    def __init__(self, scope_headers=("tenant",)):
        self.scope_headers = scope_headers

    def before_submit(self, call):
        return call.with_headers({"tenant": self.name})

    def before_run(self, run):
        assert "tenant" in run.context.headers


class RequestId(Middleware):
    def __init__(self, scope_headers):
        self.scope_headers = scope_headers

    def before_submit(self, call):
        return call.with_headers({"request": uuid.uuid4().hex})

    def before_run(self, run):
        assert "request" in run.context.headers


@pytest.fixture
def make_app(tmp_path):
    warned.clear()
    with ExitStack() as stack:

        def make(*middleware, url=f"sqlite:///{tmp_path}/jobs.db"):
            return stack.enter_context(App(Config(transport=url), middleware=middleware))

        yield make


def work(app):
    with worker_for(app, pool="threads", concurrency=4) as worker:
        worker.run_until_idle()


def mistakes(caplog):
    return [record.getMessage() for record in caplog.records if record.name == "taskmq.mistakes"]


def submit_as(tenant, names, task, kind):
    jobs = []
    for tenant.name in names:  # sets the attribute
        jobs.append(task.call(1).options(key="one" if kind == "key" else None).submit())
    return jobs


@pytest.mark.parametrize("kind", POLICIES)
def test_each_tenant_has_its_own_keys(make_app, each_store, kind, caplog):
    app = make_app(tenant := Tenant(), RequestId(()), url=each_store)
    task = app.task(name="t", **POLICIES[kind])(lambda n: n)
    jobs = submit_as(tenant, ["acme", "zeta", "acme", None, "None"], task, kind)
    assert [job.created for job in jobs] == [True, True, False, True, True]
    assert mistakes(caplog) == []


def test_values_count_as_the_worker_reads_them_and_stay_out_of_the_key(make_app):
    app, token = make_app(tenant := Tenant()), uuid.uuid4()
    task = app.task(name="t")(lambda n: n)
    jobs = submit_as(tenant, [token, str(token), 7, "7", "x" * 5000], task, "key")
    assert [job.created for job in jobs] == [True, False, True, False, True]
    assert all(re.fullmatch(r"scope-\w{24}:one", load(j.record.envelope).key) for j in jobs)


def test_a_call_without_a_tenant_cannot_imitate_a_scoped_key(make_app):
    app = make_app(tenant := Tenant())
    task = app.task(name="t")(lambda: None)
    stored = load(task.submit(key="one").record.envelope).key
    tenant.name = None
    assert [task.submit(key=key).created for key in (stored, f":{stored}", stored)] == [1, 1, 0]


@pytest.mark.parametrize("policy", [{"unique": "{n}"}, {"dedup": "{n}"}], ids=["unique", "dedup"])
def test_a_call_before_the_declaration_gets_its_scope(make_app, policy):
    app, web = make_app(Tenant()), make_app()
    app.task(name="t", **policy)(lambda n: current_task().headers["tenant"])
    jobs = [web.call("t", 1).with_headers({"tenant": n}).submit() for n in ("acme", "zeta")]
    work(app)
    assert [job.get(0) for job in jobs] == ["acme", "zeta"]


def test_a_worker_scopes_a_dedup_key_that_its_producer_has_not(make_app):
    app, ran = make_app(Tenant()), []
    app.task(name="t", dedup="{n}")(lambda n: ran.append(n))
    task = make_app().task(name="t", dedup="{n}")(lambda n: None)
    for name in ("acme", "zeta", "acme"):
        task.submit(1, headers={"tenant": name})
    work(app)
    assert ran == [1, 1]


def test_a_call_by_name_is_scoped_without_the_middleware(make_app):
    app, web = make_app(Tenant()), make_app()
    task = app.task(name="t", unique="{n}")(lambda n: n)
    work(app)
    job = task.delay(1)
    acme, zeta = (web.call("t", 1).with_headers({"tenant": n}).submit() for n in ("acme", "zeta"))
    assert acme.id == job.id != zeta.id


def test_schedulers_with_and_without_the_middleware_agree_on_a_run(make_app):
    app, other = make_app(Tenant()), make_app()
    app.task(name="t")(lambda: None)
    entry, due = every("t", seconds=60), datetime.datetime.now(datetime.timezone.utc)
    template = template_of(app, entry)
    first, second = (job_of(each, entry, template, due, 1.0).sealed for each in (app, other))
    assert first.envelope.key == second.envelope.key


def test_revoking_by_a_key_without_its_scope_is_warned_of(make_app, caplog):
    app = make_app(Tenant())
    job = app.task(name="t")(lambda: None).submit(key="one")
    assert app.revoke(key="one") == 0
    assert "headers={'tenant': ...}" in mistakes(caplog)[0]
    with pytest.raises(ConfigError, match="needs key="):
        app.revoke(task="t", headers={"tenant": "zeta"})
    assert app.revoke(key="one", headers={"tenant": "zeta"}) == 0
    assert (app.revoke(key="one", headers={"tenant": "acme"}), job.state) == (1, JobState.REVOKED)


def test_a_caller_without_the_middleware_can_revoke_by_its_key(make_app, each_store, caplog):
    web = make_app(url=each_store)
    app = App(Config(), transport=web.transport, middleware=[Tenant()])
    app.task(name="t")(lambda: None)
    work(app)
    acme, zeta = (
        web.call("t").options(key="one", headers={"tenant": name}).submit()
        for name in ("acme", "zeta")
    )
    assert web.revoke(key="one") == 0
    assert "headers={'tenant': ...}" in mistakes(caplog)[0]
    with pytest.raises(ConfigError, match="takes only"):
        web.revoke(key="one", headers={"region": "eu"})
    assert web.revoke(key="one", headers={"tenant": "acme"}) == 1
    assert (acme.state, zeta.state) == (JobState.REVOKED, JobState.QUEUED)


@pytest.mark.parametrize("middleware", [(), (Tenant(),)], ids=["plain", "scoped"])
def test_an_edited_dead_letter_gets_the_dedup_key_of_its_arguments(make_app, middleware):
    app, known, sent = make_app(*middleware), {31}, []

    @app.task(name="t", dedup="invoice:{n}")
    def send(n):
        if n not in known:
            raise LookupError(n)
        sent.append(n)

    mistyped, literal = send.delay(13), send.options(dedup="own").delay(14)
    work(app)
    app.dead_letters.replay(mistyped.id, args=[31])
    app.dead_letters.replay(literal.id, args=[15])
    assert load(literal.record.envelope).dedup.endswith("own")
    work(app)
    known.add(13)
    send.submit_many([(13,), (31,)])
    work(app)
    assert sent == [31, 13]


@pytest.mark.parametrize("edit", [{"queue": "other"}, {"args": [{"name": "bob"}]}])
def test_an_edit_keeps_a_literal_dedup_key_where_the_template_does_not_fit(make_app, edit):
    app = make_app()
    send = app.task(name="t", dedup="{row[id]}")(lambda row: row["id"])
    job = send.options(dedup="own").delay({})
    work(app)
    app.dead_letters.replay(job.id, **edit)
    assert (job.state, load(job.record.envelope).dedup) == (JobState.QUEUED, "own")


@pytest.mark.parametrize("kind", [*POLICIES, "dedup"])
def test_without_a_scope_a_keyed_call_is_refused(make_app, kind):
    app = make_app(tenant := Tenant(None))
    task = app.task(name="t", **POLICIES.get(kind, {"dedup": "{n}"}))(lambda n: n)
    with pytest.raises(ConfigError, match=r"add `scope_headers = \['tenant'\]` to Tenant"):
        submit_as(tenant, ["acme"], task, kind)
    assert list(app.jobs()) == []
    assert app.task(name="without a key")(lambda: None).delay().created


def test_a_header_that_another_middleware_names_is_scoped(make_app):
    scope = type("Scope", (Middleware,), {"scope_headers": ["tenant"]})()
    task = make_app(tenant := Tenant(None), scope).task(name="t")(lambda n: n)
    assert [job.created for job in submit_as(tenant, "aba", task, "key")] == [True, True, False]


def test_a_dedup_key_is_scoped(make_app):
    app, ran = make_app(tenant := Tenant()), []
    task = app.task(name="t", dedup="{n}")(lambda n: ran.append(n))
    submit_as(tenant, ["acme", "zeta", "acme"], task, "")
    work(app)
    assert len(ran) == 2


class CurrentTenant(Middleware):
    """It raises where no tenant is set, as in a scheduler."""

    current = ContextVar("tenant")

    def __init__(self, scope_headers):
        self.scope_headers = scope_headers

    def before_submit(self, call):
        return call.with_headers({"tenant": self.current.get()})


def add_as(name, app, schedule):
    CurrentTenant.current.set(name)
    Schedules(app).add(schedule)


@pytest.mark.parametrize("scope", [["tenant"], None])
def test_an_added_schedule_keeps_its_submitters_scope(make_app, scope):
    app = make_app(CurrentTenant(scope), RequestId(()))
    app.task(name="t")(lambda: current_task().headers)
    for name in "ab":
        copy_context().run(add_as, name, app, every("t", seconds=3600, name=name))
    jobs = [app.result(Schedules(app).run(name)) for name in "aba"]
    work(app)
    assert [job.get(0)["tenant"] for job in jobs] == list("aba")
    assert len({job.get(0)["request"] for job in jobs}) == 3


def test_a_keyed_schedule_is_refused_without_a_scope(make_app):
    app = make_app(CurrentTenant(None))
    app.task(name="t", dedup="report")(lambda: None)
    with pytest.raises(ConfigError, match="scope_headers"):
        copy_context().run(add_as, "a", app, every("t", seconds=60))
    assert Schedules(app).all() == []


@pytest.mark.parametrize(
    ("scope", "same_headers", "sizes", "warns"),
    [((), None, [2, 2], False), (None, [], [2, 2], False), (None, None, [1] * 4, True)],
)
def test_batches_follow_the_scope_or_the_split_warns(
    make_app, scope, same_headers, sizes, warns, caplog
):
    app, calls = make_app(tenant := Tenant(), RequestId(scope)), []

    @app.task(name="t")
    @batch(2, wait=60, same_headers=same_headers)
    def task(items: list[int]):
        calls.append(len(items))

    submit_as(tenant, ["acme", "zeta", "acme", "zeta"], task, "")
    work(app)
    assert calls == sizes
    assert ["header 'request'" in text for text in mistakes(caplog)] == [True] * warns


@pytest.mark.parametrize("names", ["tenant", [1], True])
def test_the_scope_must_be_a_list_of_names(make_app, names):
    with pytest.raises(ConfigError, match=r"Tenant\.scope_headers must be a list"):
        make_app(Tenant(names))


def test_a_header_of_a_signal_handler_has_to_be_declared(make_app):
    class Declared(Middleware):
        scope_headers, trace_headers = ("tenant",), ("visit",)

    app, given = make_app(), {}
    task = app.task(name="t", unique="{n}")(lambda n: n)

    @on_signal(app, "before_task_publish")
    def stamp(headers, **_):
        headers.update(given, traceparent=uuid.uuid4().hex)

    def submit(**headers):
        given.update(headers)
        return task.delay(1).id

    assert submit() == submit()
    with pytest.raises(ConfigError, match=r"scope_headers = \['tenant'\]"):
        submit(tenant="acme")
    app.add_middleware(Declared())
    assert submit(visit=1) == submit(visit=2) != submit(tenant="zeta")


def test_a_relay_refuses_the_id_of_another_tenants_job(make_app):
    app = make_app(tenant := Tenant())
    task = app.task(name="t")(lambda: None)
    work(app)
    task.options(id="report").delay()

    def relay():
        (call,) = app._runtime.middleware.before_submit([task.call().options(id="report")])
        return enqueue_late(app.transport, [app._runtime.seal(call, app._runtime.clock.now())])

    assert not relay()[0].created
    tenant.name = "zeta"
    with pytest.raises(IdempotencyConflict, match="has another tenant"):
        relay()


def test_the_id_of_another_tenants_job_is_refused(make_app):
    task = make_app(tenant := Tenant()).task(name="t")(lambda: None).options(id="report")
    assert [task.delay().created for _ in range(2)] == [True, False]
    tenant.name = "zeta"
    with pytest.raises(IdempotencyConflict, match="has another tenant"):
        task.delay()
