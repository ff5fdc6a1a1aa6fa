"""Bring a job's signals to the job that has taken its place, after ``ctx.replace`` or a merge.

The sender stores a signal with the newest continuation. A continuation takes over the signals that
were stored with an earlier job, and that this job has not consumed.
"""

from __future__ import annotations

from collections.abc import Mapping

from taskmq.jobs.envelope import Envelope, load
from taskmq.records import JobRecord
from taskmq.states import JobState
from taskmq.transport import Transport, checkpoints_of
from taskmq.transport.documents import step_records as records
from taskmq.transport.documents.step_records import SentSignal

from .definitions import REPLACES

__all__ = ["inherited_signals", "latest_job", "wake_continuation"]


def latest_job(store: Transport, job_id: str) -> JobRecord | None:
    """The job with this id, or the last of those that have taken its place."""
    (job,) = store.get([job_id])
    while job is not None and job.state is JobState.WAITING and job.delegated_to is not None:
        (following,) = store.get([job.delegated_to])
        if following is None:
            break
        job = following
    return job


def wake_continuation(store: Transport, job_id: str, added: Mapping[str, bytes]) -> bool:
    """`taskmq.transport.Checkpoints.wake` for the `latest_job`."""
    checkpoints, job = checkpoints_of(store), latest_job(store, job_id)
    if job is None or not checkpoints.wake(job.id, added):
        return False
    latest = latest_job(store, job.id)
    if latest is not None and latest.id != job.id:  # replaced meanwhile
        checkpoints.wake(latest.id, {})
    return True


def inherited_signals(store: Transport, envelope: Envelope) -> dict[str, SentSignal]:
    """The unconsumed signals of the jobs that this one has replaced. One that has waited for a
    signal has taken over those of the jobs before it."""
    found: dict[str, SentSignal] = {}
    while (job_id := envelope.headers.get(REPLACES)) is not None:
        known = records.read(store, job_id)
        unconsumed = known.unconsumed_signals()
        found |= unconsumed
        is_any_consumed = len(unconsumed) < len(known.signals)
        if is_any_consumed or any(step.kind == "wait" for step in known.steps.values()):
            break
        (job,) = store.get([job_id])
        if job is None or not job.envelope:
            break
        envelope = load(job.envelope)
    return found
