"""Every exception of the engine. Errors derive from `TaskmqError`.

Control signals derive from ``BaseException`` so that a task's ``except Exception`` cannot swallow
them; the executor catches every one.
"""

from __future__ import annotations

import datetime
import math
from contextlib import suppress
from typing import Any

from .base.active_context import running_job
from .base.durations import DURATION_EXAMPLE, Duration, parse_duration

__all__ = [
    "ConfigError",
    "ControlSignal",
    "DecodeError",
    "DecryptionError",
    "EncodeError",
    "HardTimeLimit",
    "IdempotencyConflict",
    "Interrupted",
    "JobCancelled",
    "JobExpired",
    "JobFinished",
    "JobRevoked",
    "JobSkipped",
    "JobSuspended",
    "LeaseLost",
    "MalformedEnvelope",
    "MessageError",
    "MessageTooLarge",
    "PayloadLost",
    "PayloadUnavailable",
    "QueueFull",
    "RejectJob",
    "ReleaseJob",
    "RemoteError",
    "ResultError",
    "ResultTimeout",
    "RetryJob",
    "SchemaMismatch",
    "SignalTimeout",
    "SoftTimeLimit",
    "StepError",
    "StoreCorrupt",
    "StoreFull",
    "TaskNotBound",
    "TaskmqError",
    "TransportBusy",
    "TransportError",
    "TransportTimeout",
    "TransportUnavailable",
    "UnknownDependency",
    "UnknownJob",
    "UnknownSchedule",
    "UnknownTask",
    "UnknownWorkflow",
    "UnstorableResult",
    "UnsupportedJob",
    "UnsupportedVersion",
    "WorkerLost",
    "WrongDatabase",
]


class TaskmqError(Exception):
    """Base class of the engine's errors."""


class ConfigError(TaskmqError):
    """A setting, URL, queue name or task definition is invalid."""


class WrongDatabase(ConfigError):
    """``connection=`` is not to the database of the store or the outbox; nothing was written."""


class UnknownTask(TaskmqError):
    """No task of that name is registered in this app."""


class UnknownSchedule(TaskmqError):
    """The store has no schedule of that name."""


class UnknownWorkflow(TaskmqError):
    """The store has no workflow of that id."""


class TaskNotBound(TaskmqError):
    """A task made by the app-less ``@task`` was called before an app included its module."""


class MessageError(TaskmqError):
    """A job cannot be put into, or read from, its wire form."""


class MessageTooLarge(MessageError):
    """The encoded envelope is over ``Config.max_message_bytes``; nothing was stored."""


class EncodeError(MessageError):
    """The codec cannot encode a value; nothing was stored."""


class DecodeError(MessageError):
    """Bytes that the named codec cannot read, or a codec that is not registered here."""


class DecryptionError(DecodeError):
    """A value is encrypted with a key that is not in ``encryption_keys``, or is damaged."""

    def __init__(self, message: str = "") -> None:
        super().__init__(
            message
            or "the data is encrypted with a key that this process lacks, or is damaged: add the "
            "key to encryption_keys"
        )


class PayloadLost(DecodeError):
    """Offloaded arguments or an offloaded result are missing or damaged.

    ``reason`` is ``payload_missing`` or ``payload_damaged``.
    """

    def __init__(self, message: str = "", *, reason: str = "payload_damaged") -> None:
        super().__init__(message)
        self.reason = reason


class MalformedEnvelope(MessageError):
    """Bytes that are not an envelope of any version."""


class UnsupportedVersion(MessageError):
    """The envelope has a newer protocol version than this taskmq can read."""


class TransportError(TaskmqError):
    """The store refused or failed an operation, which then changed nothing."""


class TransportUnavailable(TransportError):
    """The store is unreachable or locked; the call can be retried."""


class TransportTimeout(TransportUnavailable):
    """The store accepted the connection but did not answer in time. The call may have taken
    effect."""


class TransportBusy(TransportUnavailable):
    """The store is up, but had no connection or lock free in time."""


class PayloadUnavailable(TransportUnavailable):
    """The payload store cannot be reached, read or written; the call may be repeated."""


class StoreFull(TransportError):
    """The store has no space left; nothing was written."""


class StoreCorrupt(TransportError):
    """The store's file is damaged or is not a taskmq store. The message says how to recover."""


class SchemaMismatch(TransportError):
    """The store was written by a version of taskmq that this one cannot work with."""


class QueueFull(TransportError):
    """The queue is at its capacity; nothing was stored.

    ``queue`` is its name, ``depth`` the number of waiting jobs, and ``capacity`` the limit.
    """

    def __init__(
        self, message: str = "", *, queue: str = "", depth: int = 0, capacity: int = 0
    ) -> None:
        super().__init__(message)
        self.queue = queue
        self.depth = depth
        self.capacity = capacity


class LeaseLost(TransportError):
    """The delivery's lease is no longer current; the settlement was refused and changed nothing."""


class UnsupportedJob(ConfigError, TransportError):
    """The store lacks a capability that a job needs; nothing was stored."""


class UnknownDependency(TransportError):
    """A job depends on one that is neither in its batch nor in the store; nothing was stored.

    The dependency was never stored, or it finished and was deleted.
    """


class IdempotencyConflict(TransportError):
    """The idempotency key is in use by a job with another task or other arguments.

    Nothing of the batch was stored. ``key`` is the key, ``job_id`` the job that owns it.
    """

    def __init__(self, message: str, *, key: str, job_id: str) -> None:
        super().__init__(message)
        self.key = key
        self.job_id = job_id


class Interrupted(TaskmqError):
    """An attempt was ended from outside its task."""


class SoftTimeLimit(Interrupted):
    """Raised inside a task in a child process when it exceeds its ``timeout``.

    The task can catch it to clean up before ``hard_timeout``. If it is not caught, it fails the
    attempt like any other exception. If the worker names no pool, it does so even if it is caught.
    """


class HardTimeLimit(Interrupted):
    """The task exceeded ``hard_timeout`` and was killed or cancelled. ``seconds`` is the limit.

    The attempt fails, and the retry policy applies unless ``Config.retry_hard_timeouts`` is off.
    The error is never raised inside the task; its hooks receive it in the worker process.
    """

    def __init__(self, message: str, seconds: float = 0.0) -> None:
        super().__init__(message, seconds)
        self.seconds = seconds

    def __str__(self) -> str:
        return str(self.args[0])


class WorkerLost(Interrupted):
    """The process that ran the task died.

    This counts as a reclaim, not an attempt. The job runs again until ``max_deliveries``, or not at
    all if ``redeliver_on_crash`` is off; then its failure hook receives this error in the worker
    process.
    """


class ResultError(TaskmqError):
    """A job's result is not available; the subclass says why."""


class RemoteError(ResultError):
    """The job failed on its worker.

    ``type`` is the remote exception's qualified name, ``message`` its text, ``traceback`` the
    remote traceback as text (empty where there was none, as for a lost worker), ``reason`` the
    dead letter's reason.
    """

    def __init__(self, type_: str, message: str, traceback: str = "", reason: str = "") -> None:
        super().__init__(type_, message, traceback, reason)
        self.type = type_
        self.message = message
        self.traceback = traceback
        self.reason = reason

    def __str__(self) -> str:
        text = f"{self.type}: {self.message}" if self.message else self.type
        return f"{text}\n\n{self.traceback.rstrip()}" if self.traceback else text


class UnstorableResult(ResultError, DecodeError):
    """A job's result, or a chunk of its output, was too large or could not be encoded.

    The job has not failed for that. For a chunk, pass ``cursor`` as ``after`` to read on.
    """

    cursor: str | None = None


class JobExpired(ResultError):
    """The job's ``expires`` passed before it started; it never ran."""


class JobRevoked(ResultError):
    """The job was revoked."""


class JobSkipped(ResultError):
    """The job never ran: a dependency did not succeed, or another job had its ``dedup`` key.

    ``culprit`` is the id of the job that failed, expired or was revoked, if known. That job's error
    is the ``__cause__``.
    """

    def __init__(self, message: str = "", *, culprit: str | None = None) -> None:
        super().__init__(message)
        self.culprit = culprit


class UnknownJob(ResultError):
    """The job is not in the store: it was never stored, or its retention has ended."""


class JobFinished(ResultError):
    """A signal was not sent, because its job has finished."""


class StepError(TaskmqError):
    """A step or a signal is used wrongly: its name, its arguments, or their number."""


class SignalTimeout(TaskmqError, TimeoutError):
    """``wait_for`` got no signal within its timeout. The timeout is recorded like a signal."""


class ResultTimeout(ResultError, TimeoutError):
    """The job did not finish within the timeout. The job itself is unaffected."""


class ControlSignal(BaseException):
    """Raised by task code to steer its own delivery; always caught by the executor.

    A `RetryJob`, `ReleaseJob` or `RejectJob` that a task creates takes effect even if the task
    catches it or never raises it.
    """

    def _note(self) -> None:
        if (context := running_job.get()) is not None:
            context._note_ending(self)


class RetryJob(ControlSignal):
    """Run this job again.

    ``delay`` is a duration; ``None`` lets the task's retry policy compute it. ``error`` is what
    went wrong, for the history. ``envelope`` (a `taskmq.jobs.envelope.Sealed`) replaces the stored
    one. A job whose policy is exhausted goes to the dead letters instead, unless ``unlimited`` is
    set by a caller that counts attempts itself.
    """

    def __init__(
        self,
        reason: str = "",
        *,
        delay: Duration | None = None,
        error: BaseException | None = None,
        envelope: Any = None,
        unlimited: bool = False,
    ) -> None:
        super().__init__(reason)
        self.reason = reason
        self.delay = None if delay is None else _seconds(delay)
        self.error = error
        self.envelope = envelope
        self.unlimited = unlimited
        self._note()


class ReleaseJob(ControlSignal):
    """Return the job to its queue without counting the attempt; it is visible after
    ``delay``."""

    def __init__(self, reason: str = "", *, delay: Duration = 0.0) -> None:
        super().__init__(reason)
        self.reason = reason
        self.delay = _seconds(delay)
        self._note()


class RejectJob(ControlSignal):
    """Send the job to the dead letters now, without further attempts.

    ``RejectJob(error)`` is short for ``RejectJob(error=error)``.
    """

    def __init__(
        self, reason: str | BaseException = "", *, error: BaseException | None = None
    ) -> None:
        if isinstance(reason, BaseException):
            error = reason if error is None else error
            reason = ""
        super().__init__(reason)
        self.reason = reason
        self.error = error
        self._note()


class JobSuspended(ControlSignal):
    """Leaves a task that has to wait, for ``sleep``, ``wait_for`` or ``run``. The job is suspended
    even if the task catches it."""

    delay = 0.0


class JobCancelled(ControlSignal):
    """Raised by ``TaskContext.check_cancelled()`` once the job was revoked or its lease lost."""


def _seconds(delay: object) -> float:
    """Reject an invalid delay in the task's code, before it reaches the store."""
    if isinstance(delay, datetime.timedelta):
        return delay.total_seconds()
    if isinstance(delay, str):
        with suppress(ValueError):
            delay = parse_duration(delay)
    if isinstance(delay, bool) or not isinstance(delay, (int, float)):
        raise TypeError(f"delay must be {DURATION_EXAMPLE}, got {delay!r}")
    if not math.isfinite(delay):
        raise ValueError(f"delay must be finite, got {delay!r}")
    return delay
