"""The records that a store returns: jobs, queues, workers and failures."""

from __future__ import annotations

from typing import Any

import msgspec

from .codec import ENCRYPTED, Payload
from .jobs.limits import Limit
from .states import JobState

__all__ = [
    "WORKER_MEMORY",
    "Dropped",
    "Failure",
    "Held",
    "HistoryEntry",
    "JobFilter",
    "JobRecord",
    "Loss",
    "LostJob",
    "MaintenanceReport",
    "PausedQueue",
    "ProcessMark",
    "QueueStats",
    "Readied",
    "Reclaimed",
    "WorkerRecord",
    "stale_after",
]

WORKER_MEMORY = 86_400.0
"""Seconds without a heartbeat after which `maintain` deletes a worker's record."""


class Failure(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Why an attempt, or a job, failed. Text only: nothing in it is ever looked up or called."""

    type: str
    """Qualified name of the exception class, e.g. ``builtins.ValueError``."""
    message: str = ""
    traceback: str = ""
    args: tuple[str, ...] = ()
    """``repr`` of each of the exception's arguments."""
    expected: bool = False
    """Whether the task's ``throws`` names the exception."""

    @property
    def is_encrypted(self) -> bool:
        """Whether its texts are ciphertext, because this process lacks their key."""
        return (self.traceback or self.message).startswith(f"{ENCRYPTED}:")


class Loss(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How a dependency ended, if it did not succeed."""

    state: str
    """One of `taskmq.states.JobState`; UNKNOWN if it was deleted."""
    reason: str = ""
    """The dead-letter reason, if any."""
    failure: Failure | None = None


class LostJob(Loss, frozen=True, kw_only=True):
    """The argument that a task receives in place of the result of a dependency that did not
    succeed."""

    job_id: str


class HistoryEntry(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A record of an unsuccessful attempt. The store keeps the newest 20 per job."""

    at: float
    event: str
    attempt: int
    detail: str = ""
    worker: str = ""


class Held(msgspec.Struct, frozen=True, kw_only=True):
    """The limit that is holding back a ready job."""

    limit: Limit
    """The limit that is reached."""
    running: int = 0
    """How many jobs run under a concurrency limit with its key."""
    waits_for: str | None = None
    """The id of the first job of its ordered key, if that holds it. ``running`` is 0 then."""


class JobRecord(msgspec.Struct, frozen=True, kw_only=True):
    """A stored job. Instants are epoch seconds."""

    id: str
    task: str
    queue: str
    state: JobState
    priority: int
    attempt: int
    """The attempt that is running or comes next, from 1; raised by retries."""
    deliveries: int
    """Deliveries that count: raised by reserve, lowered by release and defer."""
    reclaims: int
    """Deliveries lost to a dead or silent worker; its ceiling is ``max_deliveries``."""
    max_deliveries: int
    enqueued_at: float
    """0 if it is unknown: a broker's message may not say when it was sent."""
    visible_at: float
    """When it is reservable; meaningful in QUEUED and RETRYING."""
    envelope: bytes
    """The bytes that the producer wrote; empty after a success, unless `Ack.envelope` was set."""
    expires_at: float | None = None
    started_at: float | None = None
    finished_at: float | None = None
    lease_until: float | None = None
    worker: str | None = None
    """The worker that holds the job, or held it last."""
    result: Payload | None = None
    failure: Failure | None = None
    dead_reason: str | None = None
    """Set while the job is in the dead letters: max_attempts, error, worker_lost, malformed, …"""
    parked_reason: str | None = None
    """Set while the job waits for a worker that can run it."""
    parked_at: float | None = None
    cancel_requested: bool = False
    revoked_by: str | None = None
    """Who first revoked the job, or ``None``. Also set while it is still running
    (``cancel_requested``)."""
    revoked_at: float | None = None
    """When it was first revoked."""
    pending: int = 0
    """Dependencies that have not succeeded yet."""
    workflow: str | None = None
    delegated_to: str | None = None
    """The job that supplies this job's result. This job does not run again."""
    held: Held | None = None
    """Set while one of its limits keeps it from running."""
    history: tuple[HistoryEntry, ...] = ()

    @property
    def has_suspended(self) -> bool:
        """Whether the job is queued after a suspension. It then has a counted delivery that was
        neither a failed attempt nor lost."""
        return self.state is JobState.QUEUED and self.deliveries >= self.attempt + self.reclaims


class JobFilter(msgspec.Struct, frozen=True, kw_only=True):
    """Selects jobs that match every given field, oldest first."""

    states: tuple[JobState, ...] = ()
    queue: str | None = None
    task: str | None = None
    dead: bool | None = None
    """``True``: only dead letters."""
    parked: bool | None = None
    key: str | None = None
    """Jobs that were submitted with this idempotency key."""
    workflow: str | None = None
    stopping: bool | None = None
    """``True``: only jobs that were asked to stop (``cancel_requested``)."""
    revoked: bool | None = None
    """``True``: only jobs that were revoked (``revoked_at``), in any state."""
    ids: tuple[str, ...] = ()
    after: str | None = None
    """For paging: continue after this job id. An unknown id gives no jobs."""
    limit: int = 100
    with_results: bool = True
    """``False``: the store need not fetch ``result``."""
    with_envelopes: bool = True
    """``False``: the store need not fetch ``envelope``."""


class QueueStats(msgspec.Struct, frozen=True, kw_only=True):
    """Depth of one queue, now. ``ready_by_priority`` has only the priorities that occur."""

    queue: str
    ready: int = 0
    delayed: int = 0
    running: int = 0
    waiting: int = 0
    parked: int = 0
    """The part of ``delayed`` that waits for a worker that can run it."""
    suspended: int = 0
    """The part of ``delayed`` that waits in a step."""
    held: int = 0
    """Ready jobs that a limit is holding back."""
    dead: int = 0
    oldest_ready_at: float | None = None
    """The earliest ``visible_at`` among the ready jobs; ``None`` also if it is unknown."""
    ready_by_priority: dict[int, int] = {}

    @property
    def scheduled(self) -> int:
        """The part of ``delayed`` that waits only for its time: neither parked nor suspended."""
        return max(0, self.delayed - self.parked - self.suspended)

    def counts(self) -> dict[str, int]:
        """The counts that tables show, in which each job is counted once: ``delayed`` excludes
        parked and suspended jobs."""
        return {
            "ready": self.ready,
            "running": self.running,
            "delayed": self.scheduled,
            "parked": self.parked,
            "suspended": self.suspended,
            "waiting": self.waiting,
            "held": self.held,
            "dead": self.dead,
        }


class PausedQueue(msgspec.Struct, frozen=True, kw_only=True):
    """A paused queue, with who paused it, when and why."""

    queue: str
    by: str
    """Free text; the app and the command line write ``user@host``."""
    paused_at: float
    reason: str = ""


class PausedWorkflow(msgspec.Struct, frozen=True, kw_only=True):
    """A paused workflow, with who paused it, when and why."""

    workflow: str
    by: str
    """Free text; the handle and the command line write ``user@host``."""
    paused_at: float
    reason: str = ""


class ProcessMark(msgspec.Struct, frozen=True, kw_only=True):
    """Identifies a process despite pid reuse. Processes with the same ``boot`` and ``namespaces``
    can see each other."""

    boot: str
    """The id of the machine's current boot."""
    namespaces: str
    """The namespaces in which the pid and start time are valid. They differ between containers."""
    started: int
    """When the process began, in ticks since the boot."""


def stale_after(heartbeat_interval: float) -> float:
    """The seconds of silence after which a worker is stale."""
    return max(3 * heartbeat_interval, 30.0)


class WorkerRecord(msgspec.Struct, frozen=True, kw_only=True):
    """A worker's most recent heartbeat."""

    id: str
    queues: tuple[str, ...]
    pool: str
    concurrency: int
    started_at: float
    heartbeat_at: float
    heartbeat_interval: float
    host: str = ""
    pid: int = 0
    process: ProcessMark | None = None
    """``None`` if the system cannot identify the process, or two workers share the name."""
    running: int = 0
    processed: int = 0
    tasks: tuple[str, ...] = ()
    meta: dict[str, Any] = {}

    def is_stale(self, now: float) -> bool:
        """Whether it has been silent for longer than three heartbeats, and at least 30 s."""
        return now - self.heartbeat_at > stale_after(self.heartbeat_interval)

    def is_same_run(self, other: WorkerRecord) -> bool:
        """Whether both describe the same worker in the same process, however long ago."""
        mine = (self.id, self.started_at, self.pid, self.process)
        return mine == (other.id, other.started_at, other.pid, other.process)

    def is_superseded_by(self, other: WorkerRecord) -> bool:
        """Whether ``other`` both started and was written later, so that this record is a delayed
        heartbeat of a predecessor."""
        return other.started_at > self.started_at and other.heartbeat_at > self.heartbeat_at


class Dropped(msgspec.Struct, frozen=True):
    """A job that the store ended without a settlement. ``reason`` is ``expired``, ``revoked`` (its
    worker was lost after the revocation), or a dead-letter reason."""

    job_id: str
    task: str
    queue: str
    reason: str


class Readied(msgspec.Struct, frozen=True, gc=False):
    """A job whose dependencies are now met. ``visible_at`` may be in the future."""

    job_id: str
    queue: str
    priority: int
    visible_at: float


class Reclaimed(msgspec.Struct, frozen=True):
    """``count`` jobs were reclaimed from a worker; ``dropped`` lists those that ended as a
    result."""

    count: int = 0
    dropped: tuple[Dropped, ...] = ()


class MaintenanceReport(msgspec.Struct, frozen=True, kw_only=True):
    """The work done by one `maintain` call.

    ``reclaimed`` counts all reclaimed leases, and ``dead`` all new dead letters. ``dropped`` lists
    the jobs that ended, in no particular order, without their skipped dependents.
    """

    reclaimed: int = 0
    expired: int = 0
    dead: int = 0
    purged: int = 0
    keys_purged: int = 0
    workers_forgotten: int = 0
    """Worker records deleted after a day without a heartbeat."""
    dropped: tuple[Dropped, ...] = ()
