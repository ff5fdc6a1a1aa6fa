"""Search a store newest first, with a bounded amount of work per call."""

from __future__ import annotations

from typing import Literal, Protocol, runtime_checkable

import msgspec

from taskmq.errors import ConfigError
from taskmq.records import JobRecord
from taskmq.states import JobState

__all__ = [
    "STATE_FILTERS",
    "WINDOW",
    "JobScan",
    "QueueStatus",
    "ScanPage",
    "Scannable",
    "page_of",
    "queue_status_of",
    "scan_of",
]

WINDOW = 10_000
"""The most jobs that one scan examines, unless an index serves its state."""

QueueStatus = Literal["ready", "delayed", "parked", "suspended", "held"]
"""Why a queued or retrying job has not started. `QueueStats.counts` has a count for each."""

STATE_FILTERS: dict[str, JobState | QueueStatus] = {
    "READY": "ready",
    "DELAYED": "delayed",
    "PARKED": "parked",
    "SUSPENDED": "suspended",
    "HELD": "held",
    **{state.value: state for state in JobState if state is not JobState.UNKNOWN},
    "DEAD": JobState.FAILED,
}
"""The names that the dashboard and the command line accept as a state."""


def queue_status_of(job: JobRecord, now: float) -> QueueStatus | None:
    """``None`` unless the job is queued or retrying. The stores count and scan by the same rules,
    and also know which jobs a paused workflow holds."""
    if job.state not in (JobState.QUEUED, JobState.RETRYING):
        return None
    if job.held is not None:
        return "held"
    if job.visible_at <= now:
        return "ready"
    if job.parked_reason is not None:
        return "parked"
    return "suspended" if job.has_suspended else "delayed"


class JobScan(msgspec.Struct, frozen=True, kw_only=True):
    """Selects jobs that match every given field. Instants are epoch seconds."""

    state: JobState | None = None
    status: QueueStatus | None = None
    now: float = 0.0
    """The instant at which ``status`` applies."""
    queue: str | None = None
    task: str | None = None
    task_part: str | None = None
    """Text within the task's name, in any case."""
    since: float | None = None
    """Enqueued at or after this instant."""
    until: float | None = None
    """Enqueued before this instant."""
    in_workflow: bool = False
    before: int | None = None
    """The `ScanPage.cursor` of the previous page."""
    limit: int = 50

    def in_state(self, name: str, now: float) -> JobScan:
        """This scan, narrowed to one of `STATE_FILTERS` in any case; an empty name selects all.
        Raises `ConfigError` for another name."""
        if not name:
            return self
        wanted = STATE_FILTERS.get(name.upper())
        if wanted is None:
            raise ConfigError(f"state must be one of {', '.join(STATE_FILTERS)}, got {name!r}")
        if isinstance(wanted, JobState):
            return msgspec.structs.replace(self, state=wanted)
        return msgspec.structs.replace(self, status=wanted, now=now)

    @property
    def states(self) -> tuple[JobState, ...]:
        """The states in which a job can match; empty for all."""
        if self.status is not None:
            return (JobState.QUEUED, JobState.RETRYING)
        return () if self.state is None else (self.state,)

    def matches(self, job: JobRecord) -> bool:
        return (
            self.state in (None, job.state)
            and (self.status is None or self.status == queue_status_of(job, self.now))
            and self.queue in (None, job.queue)
            and self.task in (None, job.task)
            and (self.task_part is None or self.task_part.lower() in job.task.lower())
            and (self.since is None or job.enqueued_at >= self.since)
            and (self.until is None or 0 < job.enqueued_at < self.until)
            and (not self.in_workflow or job.workflow is not None)
        )


class ScanPage(msgspec.Struct, frozen=True):
    """Matches, newest first. ``cursor`` is ``None`` at the end; a short page is not the end.
    The records may lack their ``result``."""

    jobs: list[JobRecord]
    cursor: int | None = None
    note: str = ""
    """Tells the reader of jobs that a scan cannot see."""


@runtime_checkable
class Scannable(Protocol):
    """A transport that can be searched newest first."""

    def scan(self, wanted: JobScan) -> ScanPage | None:
        """One page; ``None`` if only ``find`` can serve this scan."""


def scan_of(transport: object, wanted: JobScan) -> ScanPage | None:
    """`Scannable.scan`, or ``None``."""
    if not isinstance(transport, Scannable):
        return None
    return transport.scan(wanted)


def page_of(found: list[tuple[int, JobRecord]], limit: int, floor: int | None) -> ScanPage:
    """The page for matches and their positions, newest first. Pass one more than ``limit`` if
    there are more. ``floor`` is the lowest position examined, unless the scan reached the end."""
    cursor = found[limit - 1][0] if len(found) > limit else floor
    return ScanPage([job for _, job in found[:limit]], cursor)
