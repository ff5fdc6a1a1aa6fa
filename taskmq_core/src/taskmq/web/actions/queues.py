"""Pause, resume and empty a queue."""

from __future__ import annotations

from taskmq.admin.control import BATCH, note
from taskmq.base.slices import pages_of
from taskmq.base.text import counted
from taskmq.records import JobRecord
from taskmq.states import JobState
from taskmq.transport import keeps_jobs
from taskmq.web.context import Context, Fields
from taskmq.web.job_search import all_matches

from .outcome import Outcome, changed, sentences
from .revocation import revoke_jobs, revoke_stored

__all__ = ["pause", "purge", "resume"]


def pause(context: Context, fields: Fields, user: str) -> Outcome:
    queue, reason = fields.required("queue"), note("reason", fields.text("reason"))
    is_new = context.app.transport.pause(queue, by=note("by", user), reason=reason)
    outcome = changed(is_new, f"Queue {queue}", "paused")
    others = _workers_outside_store(context, queue)
    warning = f"Real Celery workers ignore a pause: {', '.join(others)}." if others else ""
    return Outcome(sentences(outcome.message, warning), outcome.count)


def resume(context: Context, fields: Fields, user: str) -> Outcome:
    queue = fields.required("queue")
    return changed(context.app.resume(queue), f"Queue {queue}", "active")


def purge(context: Context, fields: Fields, user: str) -> Outcome:
    queue, has_store = fields.required("queue"), keeps_jobs(context.app.transport)
    if suspended := sum(each.suspended for each in context.app.transport.stats([queue])):
        return _empty_around_suspended(context, queue, suspended, user)
    count = _revoke_delayed(context, queue, user) if has_store else 0
    count += context.app.purge(queue)
    holders = _workers_outside_store(context, queue)
    if (monitor := context.sampler.monitor) is not None:
        monitor.state.note_purge(queue, holders)
    message = sentences(
        f"Deleted {counted(count, 'job')} from queue {queue}.",
        "Running jobs, dead letters and jobs that wait for others were left." if has_store else "",
        f"Jobs that {', '.join(holders) or 'workers'} already received will still run, also those "
        "with an ETA: revoke them under Jobs."
        if holders or not has_store
        else "",
    )
    return Outcome(message, count)


def _empty_around_suspended(context: Context, queue: str, suspended: int, user: str) -> Outcome:
    """A purge would also delete the jobs that wait in a step, with half of their work done."""

    def is_unstarted(job: JobRecord) -> bool:
        return job.state in (JobState.QUEUED, JobState.RETRYING) and not job.has_suspended

    matches = all_matches(context, Fields({"queue": queue}), is_unstarted)
    outcome = revoke_jobs(context, {job.id: job for job in matches.jobs}, user, terminate=False)
    left = (
        f"Left {counted(suspended, 'suspended job')}: revoke them under Jobs if they must go too."
    )
    return Outcome(sentences(outcome.message, left, matches.note), outcome.count)


def _revoke_delayed(context: Context, queue: str, user: str) -> int:
    """A Celery task that a worker has put aside is revoked first, or its caller and its chord would
    wait for ever."""
    if context.app._runtime.operator_ports is None:
        return 0
    delayed = all_matches(context, Fields({"queue": queue, "state": "delayed"}), lambda _: True)
    pages = pages_of([job.id for job in delayed.jobs], BATCH)
    stored = [job.id for page in pages for job in context.app.transport.get(page) if job]
    return len(revoke_stored(context, stored, user, terminate=False))


def _workers_outside_store(context: Context, queue: str) -> list[str]:
    """The workers that may serve the queue and hold its jobs in their own memory."""
    workers, store = context.live_workers(), context.app.transport
    registered = {worker.id for worker in store.workers()} if keeps_jobs(store) else set()
    return [
        name
        for name, worker in sorted(workers.items())
        if name not in registered and (queue in worker.queues or not worker.queues)
    ]
