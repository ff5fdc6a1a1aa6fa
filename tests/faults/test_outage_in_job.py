"""A job's own calls to the store wait out an outage."""

import asyncio
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from contextvars import copy_context

import pytest
from tests import services
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config, JobState, TaskContext
from taskmq.errors import JobCancelled, TransportUnavailable
from taskmq.jobs import active_job
from taskmq.jobs.envelope import load
from taskmq.schedule import every
from taskmq.scheduler import Schedules
from taskmq.streams import Streams
from taskmq.transport import Reservation
from taskmq.workflow import group


class Outage(ExitStack):
    """A running job whose store refuses connections."""

    def __init__(self, proxy, url):
        super().__init__()
        self.proxy = proxy
        self.app = app = self.enter_context(App(Config(transport=proxy.through(url))))
        self.task = app.task(name="other")(lambda: None)
        self.task.delay()
        wanted = Reservation(queues={"default": 1}, worker="w", lease=600, limit=1)
        (delivery,) = app.transport.reserve(wanted)
        self.context = TaskContext(app, delivery, load(delivery.envelope), clock=app._runtime.clock)
        self.flow = group(self.task.call()).submit()
        self.jobs = [self.task.delay() for _ in range(2)]
        self.threads = self.enter_context(ThreadPoolExecutor(20))
        self.callback(proxy.heal)
        proxy.refuse(), proxy.reset()

    def start(self, call):
        variables = copy_context()
        variables.run(active_job.active_context.set, self.context)
        return self.threads.submit(variables.run, call)

    def error_of(self, call):
        return type(self.start(call).exception(PATIENCE))


@pytest.fixture
def outage(request, start_service):
    kind, _, options = getattr(request, "param", "redis").partition(" ")
    proxy = start_service(services.Proxy, request.getfixturevalue(f"{kind}_server"))
    with Outage(proxy, request.getfixturevalue(f"{kind}_url") + options) as made:
        yield made


@pytest.mark.parametrize("outage", ["redis", "redis ?lua=off", "postgres"], indirect=True)
def test_each_call_waits_for_the_store(outage, caplog):
    app, task, (kept, revoked) = outage.app, outage.task, outage.jobs
    calls = [
        lambda: task.delay().created,
        lambda: asyncio.run(task.asubmit()).created,
        lambda: group(task.call()).submit().results,
        lambda: kept.state is JobState.QUEUED,
        lambda: kept.progress is None,
        lambda: kept.signal("go") is None,
        lambda: not kept.forget(),
        lambda: app.queue_length("default"),
        lambda: app.pause("mail"),
        lambda: not list(app.dead_letters.list()),
        lambda: Schedules(app).add(every("other", seconds=60)) is None,
        revoked.revoke,
        outage.flow.run.states,
    ]
    if app._runtime.store_name == "redis://":
        streams = outage.enter_context(closing(Streams(app)))
        calls.append(lambda: streams.publish("orders", {"id": 1}))
    started = [outage.start(call) for call in calls]
    wait_for(lambda: waits(caplog) + sum(each.done() for each in started) >= len(calls))
    outage.proxy.heal()
    assert all(each.result(PATIENCE) for each in started)


def waits(caplog):
    return caplog.text.count("waiting for the store")


def test_the_wait_ends_at_the_deadline_of_the_job(outage):
    outage.context.deadline = outage.app._runtime.clock.now() + 0.1
    assert outage.error_of(outage.task.delay) is TransportUnavailable


def test_a_hook_waits_after_the_deadline_of_its_job(outage, caplog):
    context = outage.context
    context.deadline = outage.app._runtime.clock.now() - 1
    hook = outage.threads.submit(
        context.call_with_variables, outage.task.call().options(queue="refunds").submit
    )
    wait_for(lambda: waits(caplog) or hook.done())
    outage.proxy.heal()
    hook.result(PATIENCE)
    assert outage.app.queue_length("refunds") == 1


def test_the_wait_ends_if_the_store_never_returns(outage, monkeypatch):
    monkeypatch.setattr(active_job, "OUTAGE_TIMEOUT", 0.1)
    assert outage.error_of(outage.task.delay) is TransportUnavailable


def test_a_revocation_ends_the_wait_but_a_lost_lease_does_not(outage, caplog):
    outage.context.cancelled = True
    assert outage.error_of(outage.task.delay) is JobCancelled
    outage.context.is_reclaimed = True
    call = outage.start(outage.task.delay)
    wait_for(lambda: waits(caplog) or call.done())
    outage.proxy.heal()
    assert call.result(PATIENCE).created


def test_a_blocking_call_does_not_hold_up_the_loop_of_a_web_server(outage):
    async def job():
        outage.app._runtime.host_loop = asyncio.get_running_loop()
        outage.task.delay()

    outage.app.config = Config(transport=outage.app.config.transport, publish_timeout=0.1)
    assert issubclass(outage.error_of(lambda: asyncio.run(job())), TransportUnavailable)


def test_a_thread_waits_only_while_a_job_runs_in_its_process(outage, monkeypatch, caplog):
    running = {"job": outage.context}
    monkeypatch.setitem(active_job.process_jobs, "worker", running)
    with pytest.raises(TransportUnavailable):
        outage.task.delay()  # the main thread is the worker's
    call = outage.threads.submit(outage.task.delay)
    wait_for(lambda: waits(caplog))
    running.clear()
    assert isinstance(call.exception(PATIENCE), TransportUnavailable)


def test_a_submit_whose_reply_was_lost_creates_one_job(outage, monkeypatch):
    outage.proxy.heal()
    store = outage.app.transport

    def lose_reply(sealed):
        monkeypatch.undo()
        outage.start(lambda: active_job.call_in_job(lambda: store.enqueue(sealed))).result()
        raise TransportUnavailable("reset")

    monkeypatch.setattr(store, "enqueue", lose_reply)
    assert outage.start(lambda: outage.task.submit(queue="mail")).result(PATIENCE).created
    assert outage.app.queue_length("mail") == 1


@pytest.mark.parametrize("pool", ["solo", "threads", "asyncio", "processes"])
def test_the_threads_of_a_job_wait_too(fleet, pool):
    worker = fleet.start("-P", pool, "-c", "1")
    job = fleet.submit("submit_from_a_thread")
    worker.wait_for("a thread is waiting for the store")
    (fleet.folder / "outage").unlink()
    assert fleet.app.result(job.get(PATIENCE)).wait(PATIENCE) is JobState.SUCCEEDED
    worker.send(signal.SIGTERM)
    assert worker.wait() == 0


def test_the_outage_of_another_apps_store_is_raised(outage, redis_url, caplog):
    own = outage.enter_context(App(Config(transport="memory://")))
    outage.context._runtime, other = own._runtime, outage.app
    calls = [
        lambda: other.call("other").submit(),
        lambda: asyncio.run(other.call("other").asubmit()),
        lambda: group(outage.task.call()).submit(),
        lambda: outage.jobs[0].state,
        lambda: Streams(other).publish("events", {}),
    ]
    started = [outage.start(call) for call in calls]
    assert {type(each.exception(PATIENCE)) for each in started} == {TransportUnavailable}
    assert "waiting for the store" not in caplog.text


def test_another_app_of_the_same_store_waits(outage, caplog):
    url = outage.app.config.transport + "?client_name=other"
    other = outage.enter_context(App(Config(transport=url, publish_timeout=0.1)))
    submit = outage.start(other.call("other").submit)
    wait_for(lambda: "waiting for the store" in caplog.text)
    outage.proxy.heal()
    assert submit.result(PATIENCE).created
