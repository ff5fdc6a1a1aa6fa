"""One thread runs the application's callbacks, and the worker does not depend on it."""

import contextvars
import queue
import threading

import pytest
from kombu.asynchronous import get_event_loop
from tests.waiting import PATIENCE, wait_for

from celery import bootsteps, signals
from celery.contrib.testing.worker import start_worker
from celery.worker import WorkController, eventloop
from celery.worker.eventloop import EventLoop, LoopTimer, on_hub
from celery.worker.startup_options import StartupOptions

pytestmark = pytest.mark.integration

VALUE = contextvars.ContextVar("value", default=None)


def thread_name():
    return threading.current_thread().name


@pytest.fixture
def hub(app):
    loop = EventLoop(LoopTimer(), app, "w@test")
    loop.open()
    yield loop
    loop.close()


@pytest.fixture
def block(hub):
    """``block()`` returns once a callback blocks the hub, until the test ends."""
    has_begun, release = threading.Event(), threading.Event()

    def begin():
        hub.call_soon(lambda: (has_begun.set(), release.wait()))
        assert has_begun.wait(PATIENCE)

    yield begin
    release.set()


def test_the_hub_runs_calls_in_order_and_survives_their_errors(app):
    got = queue.SimpleQueue()

    class Watching(bootsteps.StartStopStep):
        requires = ("celery.worker.components:Hub",)

        def start(self, parent):
            parent.hub.call_soon(lambda: 1 / 0)
            for number in range(20):
                parent.hub.call_soon(got.put, number)
            parent.timer.call_after(0, lambda: got.put(thread_name()))

    app.steps["worker"].add(Watching)
    with start_worker(app, perform_ping_check=False) as worker:
        assert [got.get(timeout=PATIENCE) for _ in range(21)] == [*range(20), "celery-hub"]
        assert get_event_loop() is worker.hub is worker.consumer.hub
    assert not worker.hub._thread.is_alive()
    assert get_event_loop() is None


def test_a_worker_without_a_hub_sends_its_signals_itself(app):
    got = queue.SimpleQueue()
    add = app.task(name="add")(lambda a, b: a + b)

    def receive(**_):
        got.put(thread_name())

    signals.task_received.connect(receive)
    try:
        with start_worker(app, perform_ping_check=False, use_eventloop=False) as worker:
            assert add.delay(1, 2).get(timeout=PATIENCE) == 3
    finally:
        signals.task_received.disconnect(receive)
    assert (worker.hub, got.get_nowait()) == (None, "celery-test-worker")


@pytest.mark.parametrize("pool", ["prefork", "threads", "solo"])
def test_the_pools_have_a_hub(app, pool):
    assert isinstance(WorkController(app=app, pool=pool).hub, EventLoop)


@pytest.mark.parametrize(
    ("broker", "has_hub"),
    [("redis://127.0.0.1:1", True), ("memory://", False), ("postgresql://127.0.0.1:1/a", False)],
)
def test_a_custom_timer_applies_only_where_celery_has_no_event_loop(app, broker, has_hub):
    options = StartupOptions()
    options.app, app.conf.broker_url = app, broker
    options.setup_defaults(pool="solo", timer_cls="proj:OwnTimer")
    assert options.should_use_eventloop() is has_hub


def test_a_call_has_the_context_of_the_start(hub):
    def start():
        VALUE.set("at the start")
        hub.start()

    contextvars.copy_context().run(start)
    assert hub.run(lambda: (thread_name(), VALUE.get())) == ("celery-hub", "at the start")


def test_a_report_also_has_its_callers_context(app, hub):
    def report():
        VALUE.set("the job")
        return on_hub(app, "w@test", lambda: (thread_name(), VALUE.get()))

    hub.start()
    assert contextvars.copy_context().run(report) == ("celery-hub", "the job")
    assert hub.run(VALUE.get) is None


@pytest.mark.parametrize("error", [TimeoutError, SystemExit])
def test_the_caller_gets_the_error_of_its_call(hub, error):
    def fail():
        raise error

    hub.start()
    with pytest.raises(error):
        hub.run(fail)
    assert hub.run(thread_name) == "celery-hub"


def test_the_engine_does_not_wait_long_for_a_blocked_hub(hub, block, monkeypatch):
    monkeypatch.setattr(eventloop, "TICK", 0.0)
    calls = []
    hub.start()
    block()
    hub.run(lambda: calls.append(thread_name()), patience=0.01)
    assert calls == [thread_name()]


def test_a_waiting_call_runs_once_when_the_hub_never_starts(hub):
    calls = []
    caller = threading.Thread(target=hub.run, args=(lambda: calls.append("called"),))
    caller.start()
    wait_for(lambda: hub.waiting_calls, "the call")
    hub.close()
    caller.join(PATIENCE)
    hub.call_soon(calls.append, "after the end")
    assert calls == ["called", "after the end"]
