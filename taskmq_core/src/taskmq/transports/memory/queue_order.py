"""Reschedule a job, and find its position in its queue."""

from __future__ import annotations

from collections.abc import Iterable

from taskmq.transport import MAX_POSITION
from taskmq.transport.rescheduling import stays_due, why_not_movable, with_eta
from taskmq.transports._aging import aged_position

from .store import Store

__all__ = ["position", "reschedule"]


def reschedule(store: Store, job_id: str, eta: float, now: float) -> bool:
    """See `taskmq.transport.Rescheduling`."""
    job, due_at = store.jobs.get(job_id), max(now, eta)
    if job is None or why_not_movable(record := job.record(), due_at):
        return False
    if not stays_due(record, due_at, now):
        job.eta, job.data = due_at, with_eta(job.data, due_at)
        job.parked_reason = job.parked_at = job.park_ttl = None
        store.postpone(job, now, visible_at=due_at)
    return True


def position(store: Store, job_id: str, now: float, aging: float | None) -> int | None:
    """See `taskmq.transport.QueuePositions`."""
    job = store.jobs.get(job_id)
    if job is None:
        return None
    store.promote([job.queue], now)
    if not store.is_ready(job):
        return None
    ready, place = store.lanes[job.queue].ready, job.place
    index = sum(store.jobs[other].place < place for other in ready[job.priority])
    if aging is not None:
        lines = {priority: _waiting_times(store, line) for priority, line in ready.items()}
        return aged_position(lines, job.priority, index, now, aging)
    higher = sum(len(line) for priority, line in ready.items() if priority > job.priority)
    return min(index + higher, MAX_POSITION)


def _waiting_times(store: Store, ids: Iterable[str]) -> list[float]:
    jobs = sorted((store.jobs[job_id] for job_id in ids), key=lambda job: job.place)
    return [job.waiting_since for job in jobs]
