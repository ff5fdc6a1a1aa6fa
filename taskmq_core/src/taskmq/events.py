"""Typed events about jobs and workers, and the sinks that receive them.

An `EventSink` receives batches in the order they occurred in this process. Sinks run on the
worker's thread, so a slow sink slows the worker. A sink's exception is logged and never affects a
job. Without a sink, no events are built.
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import IO, Generic, Protocol, TypeVar

import msgspec

__all__ = [
    "AttachedSink",
    "CollectingSink",
    "Emitter",
    "Event",
    "EventSink",
    "JobDeferred",
    "JobDelegated",
    "JobDropped",
    "JobFailed",
    "JobReleased",
    "JobRetrying",
    "JobStarted",
    "JobSubmitted",
    "JobSucceeded",
    "JsonLinesSink",
    "QueueDepth",
    "TransportFailed",
    "WorkerHeartbeat",
    "WorkerStarted",
    "WorkerStopped",
]

logger = logging.getLogger("taskmq.events")


class Event(msgspec.Struct, frozen=True, kw_only=True, tag_field="event"):
    """Base of all events. ``at`` is epoch seconds; the JSON form has ``event``, its name."""

    at: float


class JobEvent(Event, frozen=True, kw_only=True):
    job_id: str
    task: str
    queue: str
    trace: dict[str, str] = {}


class JobSubmitted(JobEvent, frozen=True, kw_only=True, tag="task.submitted"):
    key: str | None = None
    created: bool = True


class JobStarted(JobEvent, frozen=True, kw_only=True, tag="task.started"):
    worker: str
    attempt: int


class JobSucceeded(JobEvent, frozen=True, kw_only=True, tag="task.succeeded"):
    worker: str
    attempt: int
    runtime: float


class JobFailed(JobEvent, frozen=True, kw_only=True, tag="task.failed"):
    """An attempt failed. ``will_retry`` false: the job is in the dead letters."""

    worker: str
    attempt: int
    runtime: float
    error_type: str
    error: str
    will_retry: bool
    traceback: str = ""
    expected: bool = False
    """Whether the task's ``throws`` names the exception."""


class JobRetrying(JobEvent, frozen=True, kw_only=True, tag="task.retrying"):
    worker: str
    attempt: int
    next_visible_at: float


class JobDelegated(JobEvent, frozen=True, kw_only=True, tag="task.delegated"):
    """The job replaced itself with other jobs; the result of ``to`` becomes its result."""

    worker: str
    attempt: int
    to: str


class JobDeferred(JobEvent, frozen=True, kw_only=True, tag="task.deferred"):
    """The job was returned for later. ``parked`` means that this worker cannot run it."""

    worker: str
    reason: str
    parked: bool


class JobReleased(JobEvent, frozen=True, kw_only=True, tag="task.released"):
    """The job was returned to its queue: to make way for a higher priority, because the worker is
    stopping, or because its process ended."""

    worker: str
    reason: str


class JobDropped(JobEvent, frozen=True, kw_only=True, tag="task.dropped"):
    """Left its queue without running: expired, revoked, worker_lost, …"""

    reason: str


class QueueDepth(Event, frozen=True, kw_only=True, tag="queue.depth"):
    queue: str
    ready: int
    delayed: int
    running: int
    dead: int


class WorkerStarted(Event, frozen=True, kw_only=True, tag="worker.started"):
    worker: str
    queues: tuple[str, ...]
    pool: str
    concurrency: int


class WorkerHeartbeat(Event, frozen=True, kw_only=True, tag="worker.heartbeat"):
    worker: str
    queues: tuple[str, ...]
    running: int
    concurrency: int


class WorkerStopped(Event, frozen=True, kw_only=True, tag="worker.stopped"):
    worker: str
    processed: int
    released: int


class TransportFailed(Event, frozen=True, kw_only=True, tag="transport.error"):
    operation: str
    error: str
    retry_in: float


class EventSink(Protocol):
    """Receives batches of events in order, on the worker's thread."""

    def handle(self, events: Sequence[Event]) -> None: ...


A = TypeVar("A")


class AttachedSink(Generic[A]):
    """Base class of sinks that also add middleware or hooks to their app, of type ``A``."""

    def attach(self, app: A) -> None:
        """Called when the sink is added to an app."""

    def detach(self, app: A) -> None:
        """Undo `attach`. Called when another value of ``Config.events`` replaces the sink."""


class CollectingSink:
    """Keeps every event in ``events``. For tests."""

    def __init__(self) -> None:
        self.events: list[Event] = []

    def handle(self, events: Sequence[Event]) -> None:
        self.events.extend(events)


class JsonLinesSink:
    """Writes one JSON object a line to a text stream, flushed with every batch."""

    def __init__(self, stream: IO[str]) -> None:
        self._stream = stream
        self._encode = msgspec.json.Encoder().encode

    def handle(self, events: Sequence[Event]) -> None:
        self._stream.write("".join(f"{self._encode(event).decode()}\n" for event in events))
        self._stream.flush()


class SelectiveSink(ABC):
    """A sink that at times ignores the events of jobs that go well, so they need not be built."""

    @abstractmethod
    def wants_successes(self) -> bool:
        """Whether it would use `JobStarted` or `JobSucceeded` now."""


class Emitter:
    """Sends events to the sinks. Callers skip building events while ``active`` is false."""

    def __init__(self) -> None:
        self._sinks: list[EventSink] = []
        self.active = False
        self.wants_successes: Callable[[], bool] = lambda: False
        """Whether any sink uses `JobStarted` or `JobSucceeded` at the moment."""

    @property
    def sinks(self) -> Sequence[EventSink]:
        return tuple(self._sinks)

    def add(self, sink: EventSink) -> None:
        self._sinks.append(sink)
        self._update()

    def remove(self, sink: EventSink) -> None:
        self._sinks.remove(sink)
        self._update()

    def redirect(self, sink: EventSink | None) -> None:
        """Replace all sinks with ``sink``, if any. Used in a child process, whose events go to its
        parent's sinks."""
        self._sinks = [] if sink is None else [sink]
        self._update()

    def _update(self) -> None:
        self.active = bool(self._sinks)
        match self._sinks:
            case [SelectiveSink() as only]:
                self.wants_successes = only.wants_successes
            case _:
                self.wants_successes = lambda: self.active

    def emit(self, *events: Event) -> None:
        """Give ``events`` to every sink, in order; a sink's exception is logged, never raised."""
        for sink in self._sinks:
            try:
                sink.handle(events)
            except Exception:  # a failing sink must not affect the others
                logger.exception("event sink %r failed", sink)
