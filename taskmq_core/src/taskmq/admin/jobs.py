"""Look up and search jobs, and read the store state that explains one."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from taskmq.envelope import load
from taskmq.errors import ConfigError, MessageError
from taskmq.model.scans import JobScan, scan_of
from taskmq.records import JobFilter, JobRecord, QueueStats
from taskmq.states import JobState
from taskmq.transport import Transport

from .control import paused_workflows
from .diagnosis import Situation

__all__ = ["SearchPage", "dependencies_of", "look_up", "search", "situation_of"]

MAX_POSITION_DIGITS = 18
"""A position of this length still fits a signed 64-bit integer."""


@dataclass(frozen=True)
class SearchPage:
    """Matching jobs. ``cursor`` continues the search, and is ``None`` at its end."""

    jobs: list[JobRecord]
    cursor: str | None = None
    newest_first: bool = True
    note: str = ""


def look_up(store: Transport, job_id: str) -> JobRecord | None:
    """The job with this id. It may still be a message in a broker's queue or dead-letter queue."""
    (job,) = store.get([job_id])
    for dead in (None, True):
        if job is None:
            job = next(iter(store.find(JobFilter(ids=(job_id,), dead=dead, limit=1))), None)
    return job


def search(store: Transport, wanted: JobScan, cursor: str = "") -> SearchPage:
    """One page of a search: newest first, or oldest first if the store cannot scan.

    Raises `ConfigError` for a cursor that no earlier page returned.
    """
    kind, _, position = cursor.partition(":")
    is_position = position.isascii() and position.isdigit() and len(position) <= MAX_POSITION_DIGITS
    if cursor and kind != "after" and not (kind == "before" and is_position):
        raise ConfigError(f"cursor {cursor!r} is not valid: start the search again")
    if kind != "after":
        page = scan_of(store, replace(wanted, before=int(position) if cursor else None))
        if page is not None:
            following = None if page.cursor is None else f"before:{page.cursor}"
            return SearchPage(page.jobs, following, note=page.note)
    found = store.find(
        JobFilter(
            states=() if wanted.state is None else (wanted.state,),
            dead=True if wanted.state is JobState.FAILED else None,
            queue=wanted.queue,
            task=wanted.task,
            after=position or None,
            limit=wanted.limit,
        )
    )
    following = f"after:{found[-1].id}" if len(found) == wanted.limit else None
    return SearchPage([job for job in found if wanted.matches(job)], following, newest_first=False)


def dependencies_of(job: JobRecord) -> list[str]:
    """The ids that a job waits for. Empty after it succeeded, since its envelope is not kept."""
    try:
        return [dependency.job for dependency in load(job.envelope).after]
    except MessageError:
        return []


def situation_of(
    store: Transport, job: JobRecord | None, now: float, queues: Sequence[QueueStats] | None = None
) -> Situation:
    """Read what `diagnose` needs. ``queues`` are depths that the caller has read already."""
    ids = dependencies_of(job) if job is not None and job.state is JobState.WAITING else []
    return Situation(
        now,
        store.workers(),
        store.stats() if queues is None else queues,
        dict(zip(ids, store.get(ids), strict=True)) if ids else {},
        store.paused(),
        paused_workflows(store),
    )
