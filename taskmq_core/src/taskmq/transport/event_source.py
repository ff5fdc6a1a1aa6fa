"""The port through which the dashboard sees workers and jobs that are in no store.

Workers broadcast events and answer remote control commands. The source validates them, and limits
the length of each text. Instants are epoch seconds on the sender's clock.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Literal, Protocol, runtime_checkable

import msgspec

from taskmq.codec import Payload
from taskmq.jobs.envelope import VERSION, Envelope
from taskmq.records import Failure

from .remote_control import RemoteControl

__all__ = [
    "OBSERVED",
    "TEXT",
    "UNKNOWN",
    "EventSource",
    "JobEvent",
    "Subscription",
    "Unreadable",
    "Update",
    "WorkerEvent",
    "event_source_of",
    "observed_envelope",
]

TEXT = "text"
"""The codec of a value that is known only as a worker printed it. Its data is a JSON string."""
UNKNOWN = "(unknown)"
"""The name of a task or queue that no event has named."""
OBSERVED = "taskmq_observed"
"""The header of an envelope whose arguments were read from their ``repr``. It must never run."""

JobEventKind = Literal[
    "sent",
    "received",
    "started",
    "succeeded",
    "failed",
    "retried",
    "revoked",
    "expired",
    "requeued",
]


class JobEvent(msgspec.Struct, frozen=True, kw_only=True):
    """Events can be lost, and can arrive out of order. Empty fields are unknown."""

    kind: JobEventKind
    job_id: str
    at: float
    worker: str = ""
    pid: int | None = None
    """Of the process that sent the event."""
    task: str = ""
    queue: str = ""
    attempt: int = 1
    visible_at: float | None = None
    sent_at: float | None = None
    """When the job's message was sent, if a worker reports it."""
    arguments: tuple[Payload, Payload] | None = None
    """``args`` and ``kwargs``: both JSON, or both `TEXT`."""
    result: Payload | None = None
    runtime: float | None = None
    failure: Failure | None = None


class WorkerEvent(msgspec.Struct, frozen=True, kw_only=True):
    """A heartbeat or a reply. Fields that it does not report are ``None``."""

    worker: str
    has_stopped: bool = False
    pid: int | None = None
    heartbeat_interval: float | None = None
    uptime: float | None = None
    pool: str | None = None
    concurrency: int | None = None
    queues: tuple[str, ...] | None = None
    tasks: dict[str, str] | None = None
    """Its tasks by name, each with its rate limit or an empty string."""
    throttled: tuple[str, ...] | None = None
    """The queues with jobs that wait for those limits. Real Celery does not report them."""
    running: int | None = None
    processed: int | None = None
    jobs: tuple[JobEvent, ...] | None = None
    """A ``started`` event for each running job."""
    sends_job_events: bool | None = None


class Unreadable(msgspec.Struct, frozen=True):
    """A message was skipped. ``advice`` tells the user what is missing and how to get it."""

    advice: str


Update = JobEvent | WorkerEvent | Unreadable


class Subscription(Protocol):
    """One connection, for one thread."""

    def receive(self, timeout: float) -> list[Update]:
        """The next events and replies; empty after ``timeout`` seconds."""

    def request_reports(self) -> None:
        """Ask every worker to describe itself. `receive` returns the replies."""

    def enable_job_events(self) -> None:
        """Make every worker send job events until it stops."""


class EventSource(Protocol):
    @property
    def can_broadcast(self) -> bool:
        """Whether the broker carries events and remote control. If not, do not `subscribe`."""

    def subscribe(self, *, job_events: bool) -> AbstractContextManager[Subscription]:
        """The block raises `TransportError` if the connection fails."""

    def queues(self) -> set[str]:
        """The queues that the settings, the tasks and the workers have named."""

    def remote_control(self) -> RemoteControl:
        """Commands for the workers on this broker."""


@runtime_checkable
class HasEventSource(Protocol):
    def event_source(self) -> EventSource | None: ...


def event_source_of(transport: object) -> EventSource | None:
    """The transport's event source; ``None`` if all of its workers register in its store."""
    return transport.event_source() if isinstance(transport, HasEventSource) else None


def observed_envelope(job_id: str, task: str, arguments: tuple[Payload, Payload] | None) -> bytes:
    """An envelope to show. ``arguments`` is ``None`` if they were not reported."""
    args, kwargs = arguments or (Payload(TEXT, b"null"), Payload(TEXT, b"null"))
    envelope = Envelope(
        v=VERSION,
        id=job_id,
        task=task or UNKNOWN,
        queue=UNKNOWN,
        codec=args.codec,
        args=msgspec.Raw(args.data),
        kwargs=msgspec.Raw(kwargs.data),
        headers={OBSERVED: True},
    )
    return msgspec.json.encode(envelope)
