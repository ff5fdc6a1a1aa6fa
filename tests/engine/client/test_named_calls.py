"""A call by name gets the rules that a worker has declared, or a worker adds them."""

import asyncio
import dataclasses
import datetime
import threading
import uuid
from contextlib import ExitStack

import msgspec
import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config, JobState, current_task
from taskmq.base.warn_once import warned
from taskmq.client import named_calls
from taskmq.errors import TransportError, TransportUnavailable
from taskmq.execution.executor import Executor
from taskmq.jobs.documents import DocumentChange
from taskmq.jobs.envelope import load
from taskmq.records import WorkerRecord
from taskmq.testing import worker_for
from taskmq.transport import Ack, Reservation
from taskmq.transport.documents.declarations import KIND, jobs_with_pending_rules
from taskmq.worker import Worker
from taskmq.worker.monitoring import declarations
from taskmq.worker.monitoring.declarations import Declarer
from taskmq.workflow import chain

KEYS = {"encryption_keys": ["A" * 43 + "="]}


@dataclasses.dataclass
class Order:
    customer: int

    @property
    def region(self):
        return "eu"


@pytest.fixture
def make_app(tmp_path):
    warned.clear()
    with ExitStack() as stack:
        yield lambda url=f"sqlite:///{tmp_path}/jobs.db", **settings: stack.enter_context(
            App(Config(transport=url, **settings))
        )


@pytest.fixture
def app(make_app):
    return make_app()


@pytest.fixture
def web(make_app):
    return make_app()


@pytest.fixture
def no_cache(monkeypatch):
    monkeypatch.setattr(named_calls, "MAX_AGE", 0.0)
    monkeypatch.setattr(named_calls, "MAX_AGE_OF_MISS", 0.0)


def work(app):
    with worker_for(app) as worker:
        worker.run_until_idle()


def keys_of(job):
    return [limit.key for limit in load(job.record.envelope).limits]


def mistakes(caplog):
    return [record.getMessage() for record in caplog.records if record.name == "taskmq.mistakes"]


def record_of(app, started_at):
    return WorkerRecord(
        id=f"worker-{started_at}",
        queues=("default",),
        pool="solo",
        concurrency=1,
        started_at=started_at,
        heartbeat_at=app._runtime.clock.now(),
        heartbeat_interval=60.0,
        tasks=("t",),
    )


def erase(app, name, data=None):
    (old,) = app.transport.documents(KIND, [name])
    change = DocumentChange(kind=KIND, name=name, data=data, revision="x", expected=old.revision)
    assert app.transport.write([change]) == [True]


@pytest.mark.parametrize("settings", [{}, KEYS], ids=["plain", "encrypted"])
def test_a_call_by_name_gets_the_keys_of_a_direct_one(make_app, settings, caplog):
    app, web, token = make_app(**settings), make_app(**settings), uuid.uuid4()

    @app.task(name="t", concurrency_key="{order.customer:03}/{token}/{row[id]}/{kind}")
    def task(order: Order, token: uuid.UUID, row: dict, *, kind="usual"): ...

    work(app)
    direct = task.delay(Order(7), token, {"id": 1})
    for order in ({"customer": 7}, Order(7)):
        job = web.call("t", order, row={"id": 1}, token=str(token).upper()).submit()
        assert keys_of(job) == keys_of(direct) == [f"007/{token}/1/usual"]
    work(app)
    assert mistakes(caplog) == []


def test_a_call_gets_the_declared_queue_and_its_own_options_win(app, web):
    app.task(name="t", queue="mail", store_result=False, concurrency_key="{n}", priority=3)(
        lambda n: n
    )
    work(app)
    job = web.call("t", 1).submit()
    own = web.call("t", 1).options(concurrency_key="own", priority=-1, queue="mine").submit()
    assert (job.record.queue, job.record.priority, keys_of(job)) == ("mail", 3, ["1"])
    assert (own.record.queue, own.record.priority, keys_of(own)) == ("mine", -1, ["own"])
    work(app)
    assert job.get(0) == 1


def test_a_task_without_a_queue_goes_to_the_callers_default(app, make_app):
    app.task(name="t", priority=3)(lambda: None)
    work(app)
    assert make_app(default_queue="bulk").call("t").submit().record.queue == "bulk"


def test_calls_made_from_one_template_get_their_own_keys(app, web):
    app.task(name="t", concurrency_key="{n}")(lambda n: n)
    work(app)
    template = web._runtime.prepared(web.call("t"))
    jobs = web.submit_many([template.with_arguments(n) for n in (1, 2)])
    assert [keys_of(job) for job in jobs] == [["1"], ["2"]]


def own_rules():
    envelope = current_task().envelope
    return [envelope.queue, envelope.priority, *(limit.key for limit in envelope.limits)]


def ordered(app, posted, **options):
    @app.task(name="t", concurrency_key="{account}", ordered=True, **options)
    def post(account, entry):
        posted.append(entry)
        return own_rules()


@pytest.mark.parametrize("settings", [{}, KEYS], ids=["plain", "encrypted"])
def test_calls_before_the_first_declaration_get_their_rules(each_store, make_app, settings):
    web, posted = make_app(each_store, **settings), []
    app = web if each_store == "memory://" else make_app(each_store, **settings)
    jobs = [web.call("t", "ann", n).submit() for n in range(5)]
    ordered(app, posted, queue="bank", priority=2)
    Declarer(app._runtime).declare(["bank"])
    jobs.append(app.tasks["t"].delay("ann", 5))
    Worker(app, queues=["bank"], config=app.config.replace(concurrency=4)).run_until_idle(PATIENCE)
    assert posted == list(range(6))
    assert [job.get(0) for job in jobs] == [["bank", 2, "ann"]] * 6


def test_early_calls_are_merged_and_keep_their_own_options(app, web):
    ran = []
    app.task(name="t", unique="{n}", queue="mail", priority=2)(
        lambda n: ran.append(n) or own_rules()
    )
    app.task(name="plain")(lambda: current_task().id)
    first, merged = (web.call("t", 1).submit() for _ in range(2))
    own = web.call("t", 1).options(unique=False, priority=-1, concurrency_key="k").submit()
    plain = web.call("plain").submit()
    work(app)
    assert [job.get(0) for job in (first, merged, own)] == [
        ["mail", 2],
        ["mail", 2],
        ["mail", -1, "k"],
    ]
    assert (ran, plain.get(0)) == ([1, 1], plain.id)


def test_an_early_call_keeps_its_delay_and_can_be_revoked(app, web):
    ran = []
    app.task(name="t", queue="mail")(lambda n: ran.append(n))
    kept, revoked = (web.call("t", n).options(eta=3600).submit() for n in (1, 2))
    work(app)
    assert revoked.revoke()
    (waiting,) = app.jobs(state="delayed")
    assert (ran, kept.record.delegated_to, waiting.record.queue) == ([], waiting.id, "mail")


def test_a_caller_that_has_missed_the_declaration_does_not_overtake_itself(app, web, monkeypatch):
    posted = []
    ordered(app, posted)
    monkeypatch.setattr(named_calls, "MAX_AGE_OF_MISS", 1e6)
    web.call("t", "ann", 0).submit()
    Declarer(app._runtime).declare(["default"])
    web.call("t", "ann", 1).submit()
    monkeypatch.setattr(named_calls.DeclarationCache, "cached", lambda *_: None)
    web.call("t", "ann", 2).submit()
    work(app)
    assert keys_of(web.call("t", "ann", 3).submit()) == ["ann"]
    work(app)
    assert posted == [0, 1, 2, 3]


def test_a_delivery_that_overtakes_earlier_calls_keeps_their_order(app, web):
    posted = []
    ordered(app, posted)
    jobs = [web.call("t", "ann", n).submit() for n in range(3)]
    wanted = Reservation(queues={"default": 1}, worker="w", lease=60, limit=3)
    deliveries, executor = app.transport.reserve(wanted), Executor(app._runtime, worker="w")
    app.transport.settle([executor.execute(each).settlement for each in reversed(deliveries)])
    work(app)
    assert (posted, [job.state for job in jobs]) == ([0, 1, 2], [JobState.SUCCEEDED] * 3)


def test_a_job_that_an_older_worker_runs_is_not_copied_and_keeps_its_turn(
    each_store, make_app, run_worker
):
    app, posted = make_app(each_store), []
    jobs = [app.call("t", *each).submit() for each in [("ann", 0), ("ann", 1), ("bob", 2)]]
    wanted = Reservation(queues={"default": 1}, worker="older", lease=60, limit=1)
    (running,) = app.transport.reserve(wanted)
    ordered(app, posted)
    run_worker(app)
    jobs[2].get(PATIENCE)
    wait_for(lambda: jobs[1].record.visible_at > jobs[1].record.enqueued_at + 0.4)  # deferred
    assert posted == [2]
    app.transport.settle([Ack(running)])
    jobs[1].get(PATIENCE)
    assert posted == [2, 1]


def test_a_job_in_a_paused_queue_keeps_its_turn(app, web):
    posted = []
    web.call("t", "ann", 0).submit()
    web.pause("default")
    ordered(app, posted, queue="bank")
    Declarer(app._runtime).declare(["bank"])
    app.tasks["t"].delay("ann", 1)
    web.resume("default")
    work(app)
    assert posted == [0, 1]


def test_the_scan_for_early_calls_outlasts_a_deleted_page_end(app):
    ids = [job.id for job in app.submit_many([app.call("t", n) for n in range(1002)])]
    found = []
    for job, _ in jobs_with_pending_rules(app.transport, "t"):
        found.append(job.id)
        if job.id == ids[999]:
            app.transport.revoke([job.id])
            assert app.transport.forget([job.id]) == 1
    assert found == ids


def test_a_worker_without_the_task_sends_an_early_call_to_its_queue(app, web, make_app):
    app.task(name="t", queue="gpu")(own_rules)
    late = web._runtime.seal(web.call("t"), web._runtime.clock.now())
    Declarer(app._runtime).declare(["gpu"])
    web.transport.enqueue([late])
    work(make_app())
    Worker(app, queues=["gpu"]).run_until_idle(PATIENCE)
    assert web.result(late.envelope.id).get(0) == ["gpu", 0]


def test_an_early_call_that_its_key_does_not_fit_fails(app, web):
    ran = []
    app.task(name="t", concurrency_key="{row[id]}")(lambda row: ran.append(row))
    job = web.call("t", {}).submit()
    work(app)
    assert (ran, job.record.dead_reason) == ([], "invalid_call")
    assert "does not fit the arguments" in job.record.failure.message


@pytest.mark.parametrize(
    ("template", "key"),
    [("{order.region}", "eu"), ("{order.__class__.__name__}", "Order"), ("{at:%Y}", "2030")],
)
def test_a_worker_adds_a_key_that_needs_the_tasks_code(app, web, template, key):
    @app.task(name="t", concurrency_key=template, fair_key="{order.customer}")
    def task(order: Order, at: datetime.datetime):
        return own_rules()

    work(app)
    job = web.call("t", {"customer": 7}, "2030-01-01T00:00:00Z").submit()
    assert load(job.record.envelope).fair.key == "7"
    work(app)
    assert job.get(0) == ["default", 0, key]


def test_calls_that_a_direct_submit_would_refuse_are_still_stored(app, web):
    first = app.task(name="first")(lambda: 4)
    app.task(name="t", unique="{n}", concurrency_key="{n}")(lambda n: own_rules()[-1])
    work(app)
    later = web.call("t", 1).options(after=[first.delay()]).submit()
    step = web.call("t").task.partial()
    fed = chain(web.call("first"), step, step).submit()
    work(app)
    assert (later.get(0), fed.get(0)) == ("1", "4")


def test_no_declared_rule_drops_or_refuses_a_call_for_its_own_options(make_app, postgres_url):
    app, web = make_app(postgres_url), make_app(postgres_url)
    app.task(name="t", unique="{n}", debounce=60, expires=100)(lambda n: n)
    work(app)
    late, brief, odd = (
        load(call.submit().record.envelope)
        for call in (
            web.call("t", 1).options(eta=200),
            web.call("t", 2).options(expires=5),
            web.call("t", "a\0"),
        )
    )
    assert (late.expires_at, late.unique.key) == (None, "1")
    assert (brief.unique, brief.eta, odd.unique) == (None, None, None)


def test_a_declaration_is_read_once_and_never_on_the_event_loop(make_app, redis_url, monkeypatch):
    app, web = make_app(redis_url), make_app(redis_url)
    monkeypatch.setattr(named_calls, "MAX_AGE", 1e6)
    app.task(name="t", timeout=5)(lambda: None)
    work(app)
    threads, read = [], web.transport.documents

    def documents(*arguments):
        threads.append(threading.current_thread())
        return read(*arguments)

    monkeypatch.setattr(web.transport, "documents", documents)

    async def submit():
        return [await web.call("t").asubmit() for _ in range(3)]

    assert [load(job.record.envelope).timeout for job in asyncio.run(submit())] == [5] * 3
    (thread,) = threads
    assert thread is not threading.current_thread()


@pytest.mark.usefixtures("no_cache")
def test_a_deploy_changes_and_removes_rules(each_store, make_app):
    web, keys = make_app(each_store), []
    for policy in ({"concurrency_key": "a{n}"}, {"concurrency_key": "b{n}"}, {}):
        app = App(Config(), transport=web.transport)
        app.task(name="t", **policy)(lambda n: n)
        work(app)
        keys += [keys_of(web.call("t", 1).submit())]
    assert keys == [["a1"], ["b1"], []]


@pytest.mark.usefixtures("no_cache")
def test_an_old_worker_that_restarts_in_a_deploy_decides_only_while_it_lives(
    each_store, make_app, monkeypatch
):
    monkeypatch.setattr(declarations, "CHECKED_BYTES_PER_SECOND", float("inf"))
    web = make_app(each_store)
    old, new = (App(Config(), transport=web.transport) for _ in range(2))
    old.task(name="t", concurrency_key="{n}")(lambda n: n)
    new.task(name="t")(lambda n: n)
    declarers = [Declarer(app._runtime) for app in (old, new, new, old)]
    for declarer in declarers:
        declarer.declare(["default"])
    web.transport.register(restarted := record_of(old, 4.0))
    declarers[2].restore(record_of(new, 3.0))
    assert keys_of(web.call("t", 1).submit()) == ["1"]
    web.transport.deregister(restarted.id)
    declarers[2].restore(record_of(new, 3.0))
    assert keys_of(web.call("t", 1).submit()) == []


@pytest.mark.usefixtures("no_cache")
def test_a_worker_of_other_queues_leaves_the_rules_to_one_that_runs_the_task(each_store, make_app):
    web = make_app(each_store)
    real, stub = (App(Config(), transport=web.transport) for _ in range(2))
    real.task(name="t", concurrency_key="{n}")(lambda n: n)
    stub.task(name="t")(lambda n: n)
    Declarer(real._runtime).declare(["default"])
    web.transport.register(running := record_of(real, 1.0))
    (declarer := Declarer(stub._runtime)).declare(["front"])
    declarer.restore(record_of(stub, 2.0))
    assert keys_of(web.call("t", 1).submit()) == ["1"]
    web.transport.deregister(running.id)
    Declarer(stub._runtime).declare(["front"])
    assert keys_of(web.call("t", 1).submit()) == []


def test_a_workers_heartbeat_restores_its_declarations(make_app, run_worker):
    app = make_app(heartbeat_interval=0.05)
    app.task(name="t", timeout=5)(lambda: None)
    run_worker(app)
    erase(app, "t")
    wait_for(lambda: app.transport.documents(KIND))


def test_an_app_without_rules_stores_no_declaration(app):
    app.task(name="t")(lambda: None)
    work(app)
    assert app.transport.documents(KIND) == []


@pytest.mark.usefixtures("no_cache")
def test_rules_outlast_a_store_that_loses_its_data(app, web, make_app):
    app.task(name="t", concurrency_key="{n}")(lambda n: n)
    declarer = Declarer(app._runtime)
    declarer.declare(["default"])
    assert keys_of(web.call("t", 1).submit()) == ["1"]
    erase(app, "t")
    assert keys_of(web.call("t", 2).submit()) == ["2"]
    declarer.restore(record_of(app, 0.0))
    assert keys_of(make_app().call("t", 3).submit()) == ["3"]


@pytest.mark.usefixtures("no_cache")
@pytest.mark.parametrize("error", [TransportUnavailable, TransportError])
def test_a_failed_read_fails_no_submit(app, web, make_app, error, monkeypatch):
    app.task(name="t", concurrency_key="{n}")(lambda n: own_rules())
    work(app)
    web.call("t", 1).submit()
    fresh = make_app()

    def documents(*arguments):
        raise error("no")

    for each in (web, fresh):
        monkeypatch.setattr(each.transport, "documents", documents)
    assert keys_of(web.call("t", 2).submit()) == ["2"]
    job = fresh.call("t", 3).submit()
    work(app)
    assert job.get(0) == ["default", 0, "3"]


@pytest.mark.parametrize(
    "rules", [7, {"policy": {"ordered": True}}, {"policy": {"rate_limit": "often"}}]
)
def test_a_damaged_declaration_fails_no_submit(app, web, rules):
    app.task(name="t", concurrency_key="{n}")(lambda n: own_rules())
    work(app)
    erase(app, "t", msgspec.json.encode({"rules": rules}))
    job = web.call("t", 1).submit()
    work(app)
    assert job.get(0) == ["default", 0, "1"]


def test_a_damaged_declaration_fails_no_revocation(app, web):
    app.task(name="t", timeout=5)(lambda: None)
    work(app)
    erase(app, "t", b'{"rules":{"scope_headers":7}}')
    assert web.revoke(key="unknown") == 0
