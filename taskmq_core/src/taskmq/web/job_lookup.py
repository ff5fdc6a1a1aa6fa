"""Find a job by its id: in the store, in the broker's events, or in the result backend."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Literal

from msgspec.structs import replace

from taskmq.admin.control import BATCH
from taskmq.admin.jobs import look_up
from taskmq.admin.operator_ports import backend_record_of
from taskmq.base.slices import pages_of
from taskmq.errors import TransportError, TransportUnavailable, UnknownJob
from taskmq.records import JobFilter, JobRecord
from taskmq.states import TERMINAL, JobState

from .context import Context

__all__ = ["Found", "find_job", "records_of"]


@dataclass(frozen=True)
class Found:
    job: JobRecord
    source: Literal["store", "events", "backend"]


def find_job(context: Context, job_id: str) -> Found:
    """The fullest account of a job. Raises `UnknownJob`, which says where it looked."""
    monitor = context.sampler.monitor
    observed = None if monitor is None else monitor.state.get([job_id])[0]
    if stored := _stored_job(context, job_id, observed):
        return Found(stored, "store")
    if observed is not None:
        return Found(_with_outcome(context, observed), "events")
    problem = ""
    try:
        if recorded := _in_backend(context, job_id):
            return Found(recorded, "backend")
    except TransportUnavailable as error:
        problem = f"; {error}"
    if context.job_monitor is not None:
        place = "is in none of the events that the dashboard remembers"
    elif monitor is not None:
        place = "is neither in the store nor in the events that the dashboard remembers"
    else:
        place = "is not in the store: it was never stored, or has expired"
    raise UnknownJob(f"job {job_id} {place}{problem}")


def _with_outcome(context: Context, observed: JobRecord) -> JobRecord:
    """The result backend has the end of a job whose last event was not sent, or was lost."""
    ended, monitor = None, context.sampler.monitor
    with suppress(TransportUnavailable):
        ended = None if observed.state in TERMINAL else _in_backend(context, observed.id)
    # An older outcome belongs to an earlier task with the same id.
    if monitor is None or ended is None or (ended.finished_at or 0.0) < observed.enqueued_at:
        return observed
    outcome = {"result": ended.result, "failure": ended.failure, "finished_at": ended.finished_at}
    job = replace(observed, state=ended.state, **outcome)
    monitor.state.remember([job])
    return job


def _stored_job(context: Context, job_id: str, observed: JobRecord | None) -> JobRecord | None:
    """The broker's queues are searched only if the events leave open that the job is there."""
    store = context.app.transport
    if context.job_monitor is None:
        if observed is not None and (observed.worker or observed.state in TERMINAL):
            found = context.jobs.get([job_id])[0]
            return None if found is observed else found
        return look_up(context.jobs, job_id)
    if context.sampler.broker_error:
        return None
    if observed is None:
        return look_up(store, job_id)
    has_letters = any(queue.dead for queue in context.sampler.snapshot().queues)
    with suppress(TransportError):
        if has_letters and observed.state is not JobState.SUCCEEDED:
            return next(iter(store.find(JobFilter(ids=(job_id,), dead=True, limit=1))), None)
    return None


def records_of(context: Context, job_ids: Sequence[str]) -> dict[str, JobRecord | None]:
    """Like `find_job`, for many ids; ``None`` for one that nothing knows."""
    monitor, found = context.sampler.monitor, dict[str, JobRecord | None]()
    for page in pages_of(job_ids, BATCH):
        found.update(zip(page, context.jobs.get(page), strict=True))
    missing = [job_id for job_id, job in found.items() if job is None]
    if monitor is not None:
        found.update(zip(missing, monitor.state.get(missing), strict=True))
    with suppress(TransportUnavailable):
        for job_id in missing[:BATCH]:
            job = found[job_id]
            found[job_id] = _with_outcome(context, job) if job else _in_backend(context, job_id)
    unknown = tuple(job_id for job_id in missing if found[job_id] is None)
    if unknown and monitor is not None and context.job_monitor is None:  # messages in Redis
        messages = context.app.transport.find(JobFilter(ids=unknown, limit=len(unknown)))
        found.update((job.id, job) for job in messages)
    return found


def _in_backend(context: Context, job_id: str) -> JobRecord | None:
    return backend_record_of(context.app._runtime.operator_ports, job_id)
