"""`App.jobs` finds jobs by task, queue, state and argument."""

import asyncio
import threading
from contextlib import ExitStack
from datetime import datetime, timedelta, timezone
from uuid import UUID

import pydantic
import pytest

from taskmq import INJECTED, App, Config, JobState
from taskmq.errors import ConfigError
from taskmq.testing import FakeClock, worker_for
from taskmq.testing.wrapper import TransportWrapper
from taskmq.transport.scans import WINDOW
from taskmq.workflow import Workflow

NOON = datetime(2030, 1, 1, 12, tzinfo=timezone.utc)


class Order(pydantic.BaseModel):
    number: int


class Money:
    def __init__(self, cents):
        self.cents = cents


def bill(customer, plan="basic"):
    return customer


@pytest.fixture
def make_app():
    def make(url="memory://", **settings):
        app = stack.enter_context(App(Config(transport=url, **settings), clock=FakeClock()))
        return app, app.task(name="bill")(bill)

    with ExitStack() as stack:
        yield make


@pytest.fixture(params=["memory", "sqlite", "redis", "redis_without_lua", "postgres"])
def url(request, tmp_path):
    local = {"memory": "memory://", "sqlite": f"sqlite:///{tmp_path}/jobs.db"}
    return local.get(request.param) or request.getfixturevalue(f"{request.param}_url")


def ids(jobs):
    return [job.id for job in jobs]


def having(app, task, **arguments):
    return ids(app.jobs(task=task, arguments=arguments))[::-1]


@pytest.mark.rotate("url")
def test_filters_combine(make_app, url):
    app, task = make_app(url)
    first, other, named = task.delay(42), task.delay(421), task.delay(customer=42, plan="pro")
    later = task.submit(42, queue="slow", eta=60)
    app.call("billing", customer=42).submit()
    assert having(app, task, customer=42) == ids([first, named, later])
    assert having(app, "bill", customer=42, plan="basic") == ids([first, later])
    assert ids(app.jobs(queue="slow")) == ids(app.jobs(state="Delayed")) == [later.id]
    other.revoke()
    assert ids(app.jobs(state=JobState.REVOKED)) == [other.id]
    assert len(ids(app.jobs(state="queued", arguments={"customer": 42}))) == 4


def test_the_loop_may_change_its_jobs(make_app, url, monkeypatch):
    monkeypatch.setattr("taskmq.client.job_query.PAGE", 4)
    app, task = make_app(url)
    every = ids(task.submit_many([(n,) for n in range(13)]))[::-1]
    assert [job.id for job in app.jobs(state="ready") if job.reschedule(60)] == every
    assert [job.id for job in app.jobs(state="delayed") if job.reschedule(90)] == every
    assert [job.id for job in app.jobs(state="queued") if job.revoke()] == every
    assert [job.id for job in app.jobs() if job.forget()] == every


@pytest.mark.parametrize("most_reversed", [5, 100])
def test_a_store_that_cannot_scan_lists_each_job_once(make_app, monkeypatch, most_reversed):
    monkeypatch.setattr("taskmq.client.job_query.PAGE", 4)
    monkeypatch.setattr("taskmq.admin.jobs.MAX_REVERSED", most_reversed)
    app, task = make_app()
    app.wrap_transport(TransportWrapper)
    jobs = task.submit_many([(n,) for n in range(13)])
    search = app.jobs(state="queued")
    first = next(search)
    jobs[6].revoke()
    assert sorted(each for each in ids([first, *search]) if each != jobs[6].id) == sorted(
        ids(jobs[:6] + jobs[7:])
    )
    app.revoke_jobs(ids(jobs))
    assert sorted(job.id for job in app.jobs() if job.forget()) == sorted(ids(jobs))


def test_a_job_behind_a_whole_window_is_found(make_app, url):
    app, task = make_app(url)
    due = task.submit(1, eta=5)
    app.submit_many([app.call("other").options(eta=60)] * (WINDOW + 1))
    app._runtime.clock.advance(5)
    assert ids(app.jobs(state="ready")) == having(app, task, customer=1) == [due.id]
    app._runtime.clock.advance(60)
    assert task.delay(2).position() == WINDOW + 2


@pytest.mark.parametrize(
    ("filters", "message"),
    [
        ({"state": "qeued"}, "state must be one of"),
        ({"state": ""}, "state must be a non-empty str"),
        ({"task": bill}, "task must be"),
        ({"queue": ["a"]}, "queue must be"),
        ({"arguments": [42]}, "arguments must map"),
        ({"task": "bill", "arguments": {"custmer": 1}}, "no parameter 'custmer'.*customer"),
    ],
)
def test_a_bad_filter_raises_at_the_call(make_app, filters, message):
    app, _ = make_app()
    for search in (app.jobs, app.ajobs):
        with pytest.raises(ConfigError, match=message):
            search(**filters)


def test_values_match_exactly(make_app):
    app, task = make_app()
    app.register_codec(Money, encode=lambda money: money.cents, decode=Money)
    values = [1, True, "1", None, 0, [1], [True], {"a": 1}, {"a": True}, {"x", "y"}, {3: 4}]
    values += [UUID(int=1), NOON, Money(1), Money(2)]
    jobs = [task.delay(value) for value in values]
    assert [having(app, task, customer=value) for value in values] == [[job.id] for job in jobs]


def test_annotated_values_match_as_the_task_receives_them(make_app):
    app, _ = make_app()

    @app.task
    def ship(order: Order, at: datetime = NOON): ...

    first, second = ship.delay(Order(number=1)), ship.delay(Order(number=2), NOON)
    ship.delay(Order(number=3), NOON + timedelta(1))
    assert having(app, ship, order=Order(number=2)) == [second.id]
    assert having(app, ship, at=NOON.astimezone(timezone(timedelta(hours=2)))) == ids(
        [first, second]
    )


def test_every_kind_of_parameter_has_its_name(make_app):
    app, task = make_app()

    @app.task(bind=True)
    def send(self, db=INJECTED, to="", *copies, api_key="", **more): ...

    job, _ = send.delay("ada", "bob", api_key="hunter2", lang="en"), send.delay("bob")
    for name, value in {
        "to": "ada",
        "copies": ["bob"],
        "api_key": "hunter2",
        "lang": "en",
    }.items():
        assert having(app, send, **{name: value}) == [job.id]
    flow = Workflow("bills")
    first = flow.add(task, 1)
    flow.add(task, first, "pro"), flow.add(task, 2, first)
    flow.submit()
    assert [len(having(app, task, plan=plan)) for plan in ("basic", "pro")] == [1, 1]
    assert having(app, task, customer="pro") == []


@pytest.mark.parametrize("how", ["compressed", "offloaded"])
def test_large_arguments_match_and_survive_a_move(make_app, tmp_path, how):
    store = (
        {"payload_store": f"file://{tmp_path}", "offload_above": 1000} if how == "offloaded" else {}
    )
    app, _ = make_app(**store)
    task = app.task(name="large", compression=None if store else "gzip")(bill)
    job, _ = (task.submit(n, "x" * 2_000_000, eta=60) for n in (1, 2))
    assert job.reschedule(0)
    assert len(job.record.envelope) < 10_000
    assert having(app, task, customer=1) == [job.id]


@pytest.mark.parametrize("kept", [0, 1000])
def test_succeeded_jobs_match_only_with_kept_arguments(make_app, caplog, kept):
    app, task = make_app(keep_arguments=kept)
    job = task.delay(1)
    with worker_for(app) as worker:
        worker.run_until_idle()
    found = ids(app.jobs(task=task, state="succeeded", arguments={"customer": 1}))
    assert found == ([job.id] if kept else [])
    assert ("keep_arguments" in caplog.text) == (not kept)


def test_jobs_that_cannot_be_compared_are_reported(make_app, caplog):
    app, _ = make_app()
    named, unnamed = app.call("far", customer=1).submit(), app.call("far", 1).submit()
    search = app.jobs(task="far", arguments={"customer": 1})
    assert next(search).id == named.id
    with pytest.raises(ConfigError, match=f"left out 1 job.*{unnamed.id}.*import the task"):
        next(search)
    assert having(app, None, customer=1) == [named.id]
    assert "left out 1 job" in caplog.text


def test_the_async_forms_use_the_store_off_the_loop(make_app):
    threads = set()

    class Watched(TransportWrapper):
        def around(self, operation, call):
            threads.add(threading.current_thread())
            return call()

    async def move():
        jobs = app.ajobs(task=task, arguments={"customer": 2})
        return [(job.id, await job.aposition(), await job.areschedule("1h")) async for job in jobs]

    app, task = make_app()
    _, job = task.delay(1), task.delay(2)
    app.wrap_transport(Watched)
    assert asyncio.run(move()) == [(job.id, 1, True)]
    assert threads
    assert threading.current_thread() not in threads
