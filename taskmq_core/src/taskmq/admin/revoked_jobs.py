"""Release what a revoked job still holds: its awaited children and its dedup key."""

from __future__ import annotations

from collections.abc import Sequence

from taskmq.envelope import load
from taskmq.errors import MessageError
from taskmq.model import step_records
from taskmq.model.deliveries import DEDUP_PREFIX
from taskmq.records import JobRecord
from taskmq.states import JobState
from taskmq.transport import Transport

__all__ = ["release_revoked"]


def release_revoked(store: Transport, job_ids: Sequence[str], *, terminate: bool = False) -> None:
    """Revoke the awaited children of revoked jobs, and theirs. Release the dedup keys of all that
    are not running. Raises `TransportError`."""
    while job_ids:
        started = [job for job in store.get(job_ids) if job is not None and job.started_at]
        revoked: list[str] = []
        for job in started:
            if job.state is JobState.REVOKED and (key := _dedup_key(job)) is not None:
                store.surrender(DEDUP_PREFIX + key, job.id)
            if children := step_records.read(store, job.id).awaited_children():
                answers = store.revoke(children, terminate=terminate, by=f"job {job.id}")
                revoked += [child for child, done in zip(children, answers, strict=True) if done]
        job_ids = revoked


def _dedup_key(job: JobRecord) -> str | None:
    try:
        return load(job.envelope).dedup
    except MessageError:
        return None
