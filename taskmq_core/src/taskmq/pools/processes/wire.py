"""The messages between a worker and its children: length-prefixed msgpack, never pickle.

A frame is a length followed by a list of messages, so a batch costs one decode. A child receives
`Work`: a delivery with a sequence number. Its reports refer to a delivery by that number, because
the parent still has the delivery. A settlement is sent as a verdict, which omits the delivery.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Sequence

import msgspec

from taskmq import events
from taskmq.client.gate_reports import GateReport
from taskmq.codec import Payload
from taskmq.config import Config
from taskmq.jobs.envelope import Sealed, load
from taskmq.records import Failure
from taskmq.transport import (
    Ack,
    DeadLetter,
    Defer,
    Delegate,
    Delivery,
    Expire,
    Nack,
    Release,
    RetryLater,
    Revoke,
    Settlement,
)
from taskmq.transport.documents import progress
from taskmq.transport.documents.job_logs import LogLine

__all__ = [
    "LENGTH",
    "RELAYED",
    "RETIRED",
    "Broken",
    "Ended",
    "EventBatch",
    "Exiting",
    "Frames",
    "GateUpdate",
    "Hello",
    "JobMessage",
    "KeptOutcome",
    "Logged",
    "ProgressUpdate",
    "Ready",
    "Report",
    "Started",
    "Verdict",
    "Work",
    "decode_hello",
    "decode_reports",
    "decode_works",
    "encode",
    "settlement_of",
    "verdict_of",
]

LENGTH = struct.Struct("!I")

# -- to a child ------------------------------------------------------------------------------------


class Work(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A delivery, with the sequence number that identifies it on both sides."""

    seq: int
    delivery: Delivery
    lease_ends_at: float = math.inf
    """By `taskmq.base.clock.boot_time`."""
    jobs: tuple[Delivery, ...] = ()
    """The jobs of a batch, whose first job is ``delivery``."""


class Hello(msgspec.Struct, frozen=True, kw_only=True):
    """The settings for a process that starts as a new interpreter."""

    spec: str
    """``module:attribute`` of the app."""
    path: list[str]
    """``sys.path`` of the worker."""
    config: Config
    worker: str
    log_level: int
    events: bool
    """Whether the parent has an event sink."""
    shared: bool
    """Whether the store can be opened by a child."""
    has_final_timeouts: bool
    factory_argument: bytes | None = None
    """If set, ``spec`` names a function that builds the app from this."""
    log_file: str | None = None
    imports: list[str] = []
    """Modules to import before ``spec``."""
    argv: list[str] = []
    tasks: dict[str, str] = {}
    """The module of each of the worker's tasks, by name."""
    parts: list[str] = []
    """What the child's app must have in common with the worker's, in words."""
    environment: dict[bytes, bytes] = {}
    """The worker's environment, which may have changed since the fork server started."""


# -- from a child: verdicts ------------------------------------------------------------------------


class Acked(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="ack"):
    result: Payload | None
    spawn: list[bytes] = []
    envelope: bytes = b""


class Delegated(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="delegate"):
    jobs: list[bytes]
    to: str
    is_retry: bool = False
    error_type: str = ""


class Retried(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="retry"):
    delay: float
    failure: Failure
    envelope: bytes | None


class Nacked(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="nack"):
    delay: float
    detail: str


class DeadLettered(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="dead"):
    reason: str
    failure: Failure


class Deferred(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="defer"):
    delay: float
    park: str | None
    park_ttl: float | None
    behind: bool
    suspends: bool


class Released(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="release"):
    envelope: bytes | None = None
    is_cooling: bool = False


class Expired(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="expire"):
    pass


class Revoked(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="revoke"):
    pass


Verdict = (
    Acked | Delegated | Retried | Nacked | DeadLettered | Deferred | Released | Expired | Revoked
)


def verdict_of(settlement: Settlement) -> Verdict:
    """Convert a settlement to its wire form, which omits the delivery."""
    if isinstance(settlement, Ack):
        return Acked(
            settlement.result, [sealed.data for sealed in settlement.spawn], settlement.envelope
        )
    if isinstance(settlement, Delegate):
        return Delegated(
            [sealed.data for sealed in settlement.jobs],
            settlement.to,
            settlement.is_retry,
            settlement.error_type,
        )
    if isinstance(settlement, RetryLater):
        sealed = settlement.envelope
        return Retried(settlement.delay, settlement.failure, sealed.data if sealed else None)
    if isinstance(settlement, Nack):
        return Nacked(settlement.delay, settlement.detail)
    if isinstance(settlement, DeadLetter):
        return DeadLettered(settlement.reason, settlement.failure)
    if isinstance(settlement, Defer):
        return Deferred(
            settlement.delay,
            settlement.park,
            settlement.park_ttl,
            settlement.behind,
            settlement.suspends,
        )
    if isinstance(settlement, Release):
        sealed = settlement.envelope
        return Released(sealed.data if sealed else None, settlement.is_cooling)
    return Expired() if isinstance(settlement, Expire) else Revoked()


def settlement_of(verdict: Verdict, delivery: Delivery) -> Settlement:
    """The inverse of `verdict_of`."""
    if isinstance(verdict, Acked):
        return Ack(delivery, verdict.result, tuple(map(_sealed, verdict.spawn)), verdict.envelope)
    if isinstance(verdict, Delegated):
        jobs = tuple(map(_sealed, verdict.jobs))
        return Delegate(delivery, jobs, verdict.to, verdict.is_retry, verdict.error_type)
    if isinstance(verdict, Retried):
        sealed = None if verdict.envelope is None else _sealed(verdict.envelope)
        return RetryLater(delivery, verdict.delay, verdict.failure, sealed)
    if isinstance(verdict, Nacked):
        return Nack(delivery, verdict.delay, verdict.detail)
    if isinstance(verdict, DeadLettered):
        return DeadLetter(delivery, verdict.reason, verdict.failure)
    if isinstance(verdict, Deferred):
        return Defer(
            delivery,
            verdict.delay,
            verdict.park,
            verdict.park_ttl,
            verdict.behind,
            verdict.suspends,
        )
    if isinstance(verdict, Released):
        sealed = None if verdict.envelope is None else _sealed(verdict.envelope)
        return Release(delivery, sealed, verdict.is_cooling)
    return Expire(delivery) if isinstance(verdict, Expired) else Revoke(delivery)


def _sealed(data: bytes) -> Sealed:
    return Sealed(load(data), data)


# -- from a child: reports -------------------------------------------------------------------------

RelayedEvent = (
    events.JobSubmitted
    | events.JobStarted
    | events.JobSucceeded
    | events.JobFailed
    | events.JobRetrying
    | events.JobDelegated
    | events.JobDeferred
    | events.JobReleased
    | events.JobDropped
    | events.TransportFailed
)
RELAYED = frozenset(RelayedEvent.__args__)
"""The kinds of events that cross the pipe."""


class Ready(msgspec.Struct, frozen=True, array_like=True, tag="ready"):
    """The child has loaded the app and run its hooks, and accepts work."""


class Broken(msgspec.Struct, frozen=True, array_like=True, tag="broken"):
    """The child cannot start. ``text`` gives the reason in one line."""

    text: str


class Started(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="started"):
    """``at`` is from the monotonic clock, which all processes of a host share."""

    seq: int
    at: float


class Ended(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="ended"):
    seq: int
    verdict: Verdict
    runtime: float
    jobs: tuple[tuple[Verdict, float], ...] = ()
    """The verdict and runtime of each job of a batch."""


class KeptOutcome(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="kept"):
    """How to settle the running job if its child dies, and a message for the hooks in that case."""

    verdict: Verdict
    message: bytes


class EventBatch(msgspec.Struct, frozen=True, array_like=True, tag="events"):
    """Events for the parent's sinks."""

    events: list[RelayedEvent]


class GateUpdate(msgspec.Struct, frozen=True, array_like=True, tag="gate"):
    """From a child that cannot reach the store."""

    report: GateReport


class ProgressUpdate(msgspec.Struct, frozen=True, array_like=True, tag="progress"):
    """A progress report for the parent to store, from a child that cannot open the store."""

    report: progress.Report


class Logged(msgspec.Struct, frozen=True, array_like=True, tag="log"):
    """A line that a job has logged. It is sent at once, so that it survives a killed child."""

    seq: int
    line: LogLine


class JobMessage(msgspec.Struct, frozen=True, array_like=True, tag="message"):
    """A message from the running job for the worker's hooks."""

    data: bytes


RETIRED = "retired"
"""The reason of a child that the worker has asked to exit."""


class Exiting(msgspec.Struct, frozen=True, array_like=True, tag="leaving"):
    """The child accepts no more work and is exiting normally. ``reason`` is for the log."""

    reason: str


Report = (
    Ready
    | Broken
    | Started
    | Ended
    | KeptOutcome
    | EventBatch
    | ProgressUpdate
    | GateUpdate
    | Logged
    | JobMessage
    | Exiting
)

# -- frames ----------------------------------------------------------------------------------------

_encoder = msgspec.msgpack.Encoder()
decode_works = msgspec.msgpack.Decoder(list[Work]).decode
decode_reports = msgspec.msgpack.Decoder(list[Report]).decode
decode_hello = msgspec.msgpack.Decoder(Hello).decode


def encode(message: Hello | Sequence[Work] | Sequence[Report]) -> bytearray:
    """Encode one frame."""
    frame = bytearray(LENGTH.size)
    _encoder.encode_into(message, frame, LENGTH.size)
    LENGTH.pack_into(frame, 0, len(frame) - LENGTH.size)
    return frame


class Frames:
    """Splits a byte stream into complete frames, without their length prefixes."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._wanted = LENGTH.size  # no frame is complete with fewer bytes

    def feed(self, data: bytes) -> list[bytes]:
        """The frames that ``data`` completes."""
        buffer = self._buffer
        buffer += data
        if len(buffer) < self._wanted:
            return []
        frames, start, size = [], 0, len(buffer)
        while size - start >= LENGTH.size:
            end = start + LENGTH.size + LENGTH.unpack_from(buffer, start)[0]
            if end > size:
                self._wanted = end - start
                break
            frames.append(bytes(buffer[start + LENGTH.size : end]))
            start = end
        else:
            self._wanted = LENGTH.size
        del buffer[:start]
        return frames
