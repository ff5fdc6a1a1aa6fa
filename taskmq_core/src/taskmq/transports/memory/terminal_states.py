"""Move jobs into and out of terminal states, and update their dependents."""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence

from taskmq.codec import Payload
from taskmq.jobs.envelope import Sealed
from taskmq.records import Failure
from taskmq.states import TERMINAL, Event, JobState

from . import dependencies
from .job import Job
from .store import Store

__all__ = [
    "dead_letter",
    "dead_letter_all",
    "discard",
    "discard_if",
    "end",
    "end_all",
    "replay",
    "revoke_all",
    "revoke_members",
    "succeed",
]

BY_WORKFLOW = "workflow"


def succeed(store: Store, job: Job, result: Payload | None, now: float) -> None:
    """Mark a job as SUCCEEDED. Without a result TTL it is deleted at once."""
    store.move(job, Event.ACK, now)
    store.release_inputs(job)
    job.store_success(result)
    dependencies.propagate(store, [job], now, result)


def end(store: Store, job: Job, event: Event, now: float) -> None:
    """End a job without success."""
    end_all(store, [job], event, now)


def end_all(store: Store, jobs: Sequence[Job], event: Event, now: float) -> None:
    """End several jobs with the same event.

    All change state before dependents are updated, so a job that depends on another of them is not
    skipped instead.
    """
    for job in jobs:
        store.move(job, event, now)
    dependencies.propagate(store, jobs, now)
    if event in (Event.DEAD, Event.EXPIRE):
        for job in jobs:
            if job.fail_fast and job.workflow is not None and not store.defers_fail_fast(job):
                revoke_members(store, [store.jobs[id] for id in store.workflows[job.workflow]], now)


def revoke_all(
    store: Store, jobs: Iterable[Job], now: float, *, by: str, terminate: bool = False
) -> None:
    """Revoke unstarted jobs, and ask running jobs to stop."""
    unstarted = []
    for job in jobs:
        if job.revoked_at is None:
            job.revoked_by, job.revoked_at = by, now
        job.cancel_requested = job.state is JobState.RUNNING
        job.terminate_requested = job.cancel_requested and (terminate or job.terminate_requested)
        if not job.cancel_requested:
            unstarted.append(job)
    end_all(store, unstarted, Event.REVOKE, now)


def dead_letter(
    store: Store, job: Job, reason: str, now: float, failure: Failure | None = None
) -> None:
    """Dead-letter a job."""
    text = f"{reason}: {failure.type}: {failure.message}" if failure else reason
    job.add_history(Event.DEAD, now, text)
    job.dead_reason = reason
    job.failure = failure or job.failure
    end(store, job, Event.DEAD, now)


def dead_letter_all(store: Store, jobs: Sequence[Job], now: float) -> None:
    """Dead-letter jobs whose ``dead_reason`` is set.

    They end together, because a fail-fast job would otherwise revoke the others.
    """
    for job in jobs:
        job.add_history(Event.DEAD, now, job.dead_reason or "")
    end_all(store, jobs, Event.DEAD, now)


def discard(store: Store, job: Job, now: float) -> None:
    """Delete a job in any state, and update its dependents."""
    dependencies.propagate(store, [job], now)
    store.delete(job)


def discard_if(store: Store, ids: Iterable[str], states: Container[JobState], now: float) -> int:
    """Delete the jobs that are in one of these states. Returns their number."""
    deleted = 0
    for job_id in ids:
        job = store.jobs.get(job_id)
        if job is not None and job.state in states:
            discard(store, job, now)
            deleted += 1
    return deleted


def replay(store: Store, job_id: str, envelope: Sealed | None, now: float) -> bool:
    """Queue a dead letter again; false if the job is no dead letter."""
    job = store.jobs.get(job_id)
    if job is None or job.state is not JobState.FAILED:
        return False
    if envelope is not None:
        store.replace(job, envelope, now)
    job.add_history(Event.REPLAY, now)
    job.reset_for_replay(now)
    store.move(job, Event.REPLAY, now)
    dependencies.restore(store, job, now)
    return True


def revoke_members(store: Store, members: Iterable[Job], now: float) -> None:
    """Fail fast: revoke these jobs of a workflow, unless they are finished or have a ``run_if``."""
    others = [job for job in members if job.state not in TERMINAL and job.run_if == "succeeded"]
    revoke_all(store, others, now, by=BY_WORKFLOW)
