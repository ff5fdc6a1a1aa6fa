"""Find the jobs that block a held job, and the jobs that a dead letter blocks."""

from __future__ import annotations

from collections.abc import Sequence

from taskmq.jobs.envelope import try_load
from taskmq.jobs.limits import Limit
from taskmq.records import JobFilter, JobRecord
from taskmq.states import JobState
from taskmq.transport import Transport
from taskmq.transport.scans import JobScan

from .diagnosis import Blocked
from .jobs import search

__all__ = ["blocked_by_letters", "blockers_of"]

MAX_READ = 1000
"""The most held or running jobs that are read for one answer."""
MAX_LISTED = 10


def blockers_of(store: Transport, job: JobRecord) -> list[JobRecord]:
    """The first job of a held job's ordered key, or some that run under its concurrency limit."""
    if job.held is None or job.held.limit.kind != "concurrency":
        return []
    if job.held.waits_for is not None:
        return [each for each in store.get([job.held.waits_for]) if each is not None]
    gate = job.held.limit.gate
    running = store.find(JobFilter(states=(JobState.RUNNING,), limit=MAX_READ))
    return [each for each in running if gate in (one.gate for one in _limits(each))][:MAX_LISTED]


def blocked_by_letters(
    store: Transport, jobs: Sequence[JobRecord], now: float
) -> dict[str, Blocked]:
    """By id, for each of ``jobs`` that is a dead letter and keeps its place in an ordered key."""
    letters = (job for job in jobs if job.state is JobState.FAILED)
    behind: dict[str, list[JobRecord]] = {
        letter.id: [] for letter in letters if any(limit.hold for limit in _limits(letter))
    }
    if not behind:
        return {}
    page = search(store, JobScan(status="held", now=now, limit=MAX_READ))
    for job in reversed(page.jobs) if page.newest_first else page.jobs:
        if job.held is not None and job.held.waits_for in behind:
            behind[job.held.waits_for].append(job)
    return {
        letter: Blocked(len(held), page.cursor is None, tuple(job.id for job in held[:MAX_LISTED]))
        for letter, held in behind.items()
    }


def _limits(job: JobRecord) -> Sequence[Limit]:
    envelope = try_load(job.envelope)
    return () if envelope is None else envelope.limits
