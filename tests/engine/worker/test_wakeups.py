"""The wakeups: once after each watch, by whoever brings the news."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from queue import SimpleQueue

import pytest
from tests.waiting import PATIENCE

from taskmq.base.clock import SystemClock
from taskmq.jobs.envelope import Envelope, Sealed, seal
from taskmq.jobs.ids import new_id
from taskmq.testing.faults import FaultPlan, FaultyTransport
from taskmq.transport import Transport
from taskmq.transports.memory import MemoryTransport
from taskmq.worker.inbox import WakeupWatcher

pytestmark = pytest.mark.unit


def job(queue: str) -> Sealed:
    return seal(Envelope(v=1, id=new_id(), task="demo.task", queue=queue), limit=10_000)


class Watch:
    """A wakeups that watches queue ``a``, and what it tells."""

    def __init__(self, store: Transport) -> None:
        self.store = store
        self.told: SimpleQueue[str] = SimpleQueue()
        self.wakeups = WakeupWatcher(
            store, ["a"], lambda: self.told.put(threading.current_thread().name)
        )
        self.wakeups.start()

    def watch(self) -> None:
        self.wakeups.prepare()
        self.wakeups.watch()

    def hears(self) -> str:
        """The thread that told."""
        return self.told.get(timeout=PATIENCE)


@pytest.fixture
def calling() -> Iterator[Watch]:
    """Where the listener calls back."""
    watch = Watch(MemoryTransport(SystemClock()))
    yield watch
    watch.wakeups.stop()


@pytest.fixture
def waiting() -> Iterator[Watch]:
    """Where it has to be waited for."""
    watch = Watch(FaultyTransport(MemoryTransport(SystemClock()), FaultPlan()))
    yield watch
    watch.wakeups.stop()


def test_the_notifying_thread_runs_the_callback(calling: Watch) -> None:
    calling.watch()
    calling.store.enqueue([job("a")])
    assert calling.told.get_nowait() == threading.current_thread().name


def test_a_thread_waits_for_a_listener_that_does_not_call_back(waiting: Watch) -> None:
    waiting.watch()
    waiting.store.enqueue([job("a")])
    assert waiting.hears() == "taskmq-wakeups"


@pytest.mark.parametrize("kind", ["calling", "waiting"])
def test_the_callback_fires_once_per_watch(kind: str, request: pytest.FixtureRequest) -> None:
    watch: Watch = request.getfixturevalue(kind)
    for _ in range(3):
        watch.watch()
        watch.watch()
        watch.store.enqueue([job("a")])
        watch.hears()
        watch.store.enqueue([job("a"), job("a")])
        assert watch.told.empty()


@pytest.mark.parametrize("kind", ["calling", "waiting"])
def test_a_change_between_poll_and_watch_is_reported(
    kind: str, request: pytest.FixtureRequest
) -> None:
    watch: Watch = request.getfixturevalue(kind)
    watch.wakeups.prepare()
    watch.store.enqueue([job("a")])
    watch.wakeups.watch()
    watch.hears()


@pytest.mark.parametrize("kind", ["calling", "waiting"])
def test_other_queues_are_listened_to_without_a_gap(
    kind: str, request: pytest.FixtureRequest
) -> None:
    watch: Watch = request.getfixturevalue(kind)
    watch.watch()
    watch.wakeups.consume(["b"])
    watch.hears()  # look: nobody has listened to them yet
    for _ in range(2):  # the first time perhaps because somebody does now
        watch.watch()
        watch.store.enqueue([job("b")])
        watch.hears()
    watch.watch()
    watch.store.enqueue([job("a")])
    assert watch.told.empty()
