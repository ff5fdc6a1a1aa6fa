"""What a worker's latest heartbeat says: its state, its jobs and its own limits."""

from __future__ import annotations

from typing import Any, Literal

import msgspec

from taskmq.records import WorkerRecord

from .findings import format_duration
from .process_liveness import has_exited_here

__all__ = [
    "LONGEST_DEFERRAL",
    "ListedJob",
    "WorkerDetails",
    "WorkerState",
    "describe_state",
    "details_of",
    "is_gone",
    "state_of",
    "worker_row",
]

WorkerState = Literal["active", "stopping", "stuck", "silent", "stale"]
LONGEST_DEFERRAL = 64.0
"""The most seconds for which a worker defers a job that waits for its rate limit."""
MIN_SILENCE = 10.0
"""Seconds. A worker is silent after two missed heartbeats, but no sooner than this."""


class ListedJob(msgspec.Struct, frozen=True):
    id: str
    task: str = ""
    queue: str = ""
    started_at: float | None = None


class WorkerDetails(msgspec.Struct, frozen=True, kw_only=True):
    """The typed form of `WorkerRecord.meta`. A worker leaves out what is empty."""

    jobs: tuple[ListedJob, ...] = ()
    """The longest-running jobs."""
    reserved: dict[str, int] = {}
    """By queue, how many jobs it holds and has not started."""
    task_rates: dict[str, str] = {}
    queue_rates: dict[str, str] = {}
    """Like ``task_rates``, limits that this worker enforces alone."""
    throttled: tuple[str, ...] = ()
    """The queues with jobs that wait for one of those rates."""
    max_running: dict[str, int] = {}
    stopping: bool = False
    stuck: str = ""
    history_interval: float | None = 10.0
    """Seconds between its writes to the history; ``None`` if it keeps none."""
    registered: bool = True
    """False if only its events and replies describe it, as with real Celery."""
    silent: bool = False
    """Whether the heartbeats that it sends as events are overdue."""
    unknown: tuple[str, ...] = ()
    """The fields of its record, and ``jobs``, that it has not reported."""

    def running_in(self, queue: str) -> int:
        return sum(job.queue == queue for job in self.jobs)


def details_of(worker: WorkerRecord) -> WorkerDetails:
    try:
        return msgspec.convert(worker.meta, WorkerDetails)
    except msgspec.ValidationError:
        return WorkerDetails()


def is_gone(worker: WorkerRecord, now: float) -> bool:
    """Whether it is stale, or was a process on this host that has exited."""
    return worker.is_stale(now) or has_exited_here(worker)


def state_of(worker: WorkerRecord, now: float) -> WorkerState:
    """Only an active worker takes jobs."""
    if is_gone(worker, now):
        return "stale"
    details = details_of(worker)
    silence = now - worker.heartbeat_at
    if details.silent or silence > max(2 * worker.heartbeat_interval, MIN_SILENCE):
        return "silent"
    return "stuck" if details.stuck else "stopping" if details.stopping else "active"


def describe_state(worker: WorkerRecord, now: float) -> str:
    """A sentence about a worker that is not active; otherwise empty."""
    state, details = state_of(worker, now), details_of(worker)
    if state == "active":
        return ""
    if state == "stopping":
        return f"{worker.id} is stopping, and takes no more jobs"
    if state == "stuck":
        return f"{worker.id} is stuck: {details.stuck}"
    if has_exited_here(worker):
        return f"{worker.id} is silent: its process has exited"
    if state == "silent" and details.silent and details.registered:
        return f"{worker.id} is silent: its heartbeat events have stopped"
    return f"{worker.id} has been silent for {format_duration(now - worker.heartbeat_at)}"


def worker_row(worker: WorkerRecord, now: float) -> dict[str, Any]:
    """``None`` marks what is unknown. A stale worker lists no jobs: other workers may have taken
    them over."""
    details, state = details_of(worker), state_of(worker, now)
    row = {
        **msgspec.structs.asdict(worker),
        "state": state,
        "note": describe_state(worker, now),
        "stale": state == "stale",
        "registered": details.registered,
        "jobs": msgspec.to_builtins(list(details.jobs)),
        "reserved": sum(details.reserved.values()) if details.registered else None,
        **dict.fromkeys(details.unknown),
    }
    return {**row, "jobs": [], "running": None, "reserved": None} if row["stale"] else row
