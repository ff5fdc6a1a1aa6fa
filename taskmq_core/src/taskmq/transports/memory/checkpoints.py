"""The rules of `taskmq.transport.Checkpoints` for one job. The caller writes the documents."""

from __future__ import annotations

from taskmq.states import JobState
from taskmq.transport import Delivery, LeaseStatus
from taskmq.transports._suspension import SUSPENDED, WOKEN

from .job import lease_status
from .store import Store

__all__ = ["record_progress", "wake"]


def record_progress(store: Store, delivery: Delivery) -> LeaseStatus:
    """Reset the reclaims and the expiry of a job, if the delivery is current."""
    job = store.jobs.get(delivery.job_id)
    status = lease_status(job, delivery)
    if job is not None and status is not LeaseStatus.LOST:
        job.reclaims, job.expires_at = 0, None
    return status


def wake(store: Store, job_id: str, now: float, *, any_delay: bool) -> bool:
    """End a job's delay or its next suspension. Returns false if it is finished or unknown."""
    job = store.jobs.get(job_id)
    if job is None or job.finished_at is not None:
        return False
    if job.state is JobState.RUNNING:
        job.settled_as = WOKEN
    elif job.visible_at > now and (any_delay or job.settled_as == SUSPENDED):
        store.reschedule(job, now, visible_at=now)
    return True
