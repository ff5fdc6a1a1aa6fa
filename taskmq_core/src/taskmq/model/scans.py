"""Search a store newest first, with a bounded amount of work per call."""

from __future__ import annotations

from typing import Protocol, runtime_checkable

import msgspec

from taskmq.records import JobRecord
from taskmq.states import JobState

__all__ = ["WINDOW", "JobScan", "ScanPage", "Scannable", "page_of", "scan_of"]

WINDOW = 10_000
"""The most jobs that one scan examines, unless an index serves its state."""


class JobScan(msgspec.Struct, frozen=True, kw_only=True):
    """Selects jobs that match every given field. Instants are epoch seconds."""

    state: JobState | None = None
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

    def matches(self, job: JobRecord) -> bool:
        return (
            self.state in (None, job.state)
            and self.queue in (None, job.queue)
            and self.task in (None, job.task)
            and (self.task_part is None or self.task_part.lower() in job.task.lower())
            and (self.since is None or job.enqueued_at >= self.since)
            and (self.until is None or job.enqueued_at < self.until)
            and (not self.in_workflow or job.workflow is not None)
        )


class ScanPage(msgspec.Struct, frozen=True):
    """Matches, newest first. ``cursor`` is ``None`` at the end; a short page is not the end."""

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
    return transport.scan(wanted) if isinstance(transport, Scannable) else None


def page_of(found: list[tuple[int, JobRecord]], limit: int, floor: int | None) -> ScanPage:
    """The page for matches and their positions, newest first. Pass one more than ``limit`` if
    there are more. ``floor`` is the lowest position examined, unless the scan reached the end."""
    cursor = found[limit - 1][0] if len(found) > limit else floor
    return ScanPage([job for _, job in found[:limit]], cursor)
