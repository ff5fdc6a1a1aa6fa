"""The outcome of a job whose hooks still run, kept as a document until the job is settled.

Only converted apps write and read it. See ADR 55.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from taskmq.codec import CIPHERTEXT, Payload
from taskmq.jobs.documents import EARLY_OUTCOME_KIND, DocumentChange
from taskmq.records import Failure, JobRecord
from taskmq.states import JobState
from taskmq.transport import Ack, DeadLetter, Delivery, RetryLater, Transport

__all__ = ["delete", "read", "save"]


class _Outcome(msgspec.Struct, frozen=True):
    run: tuple[int, float | None]
    state: JobState
    result: Payload | None
    failure: Failure | None
    finished_at: float | None


def save(
    store: Transport, settlement: Ack | DeadLetter | RetryLater, state: JobState, now: float
) -> None:
    """Store the outcome, unless the job has been delivered again. Raises `TransportError`."""
    delivery = settlement.delivery
    (job,) = store.get([delivery.job_id])
    if job is None or job.deliveries != delivery.deliveries:
        return
    if isinstance(settlement, Ack):
        outcome = _Outcome(_run_of(job), state, settlement.result, None, now)
    else:
        finished_at = now if isinstance(settlement, DeadLetter) else None
        outcome = _Outcome(_run_of(job), state, None, settlement.failure, finished_at)
    data = msgspec.json.encode(outcome)
    if not store.write([_change(delivery, data, None)])[0]:  # an earlier run has left one
        old = store.documents(EARLY_OUTCOME_KIND, [job.id])
        store.write([_change(delivery, data, old[0].revision if old else None)])


def delete(store: Transport, settled: Sequence[Delivery]) -> None:
    """Delete the outcomes of these deliveries. Raises `TransportError`."""
    store.write([_change(each, None, _revision(each)) for each in settled])


def read(store: Transport, job_ids: Sequence[str]) -> list[JobRecord | None]:
    """`Transport.get`, but a running job that has an outcome is shown with it."""
    jobs = store.get(job_ids)
    running = [each.id for each in jobs if each and each.state is JobState.RUNNING]
    if not running:
        return jobs
    found = {each.name: each.data for each in store.documents(EARLY_OUTCOME_KIND, running)}
    # A job may have been settled, and its document deleted, since the first read.
    return [job and _with_outcome(job, found.get(job.id)) for job in store.get(job_ids)]


def _with_outcome(job: JobRecord, data: bytes | None) -> JobRecord:
    if data is None or data.startswith(CIPHERTEXT) or job.state is not JobState.RUNNING:
        return job
    early = msgspec.json.decode(data, type=_Outcome)
    if early.run != _run_of(job):
        return job
    return msgspec.structs.replace(
        job,
        state=early.state,
        result=early.result,
        failure=early.failure,
        finished_at=early.finished_at,
    )


def _run_of(job: JobRecord) -> tuple[int, float | None]:
    return job.deliveries, job.started_at


def _revision(delivery: Delivery) -> str:
    return str(delivery.token)


def _change(delivery: Delivery, data: bytes | None, expected: str | None) -> DocumentChange:
    name, revision = delivery.job_id, _revision(delivery)
    if data is None:  # a write with the stored revision counts as a repeat
        revision += "-deleted"
    return DocumentChange(
        kind=EARLY_OUTCOME_KIND, name=name, data=data, revision=revision, expected=expected
    )
