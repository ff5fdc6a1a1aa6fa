"""Pause, resume and empty a queue."""

from __future__ import annotations

from taskmq.admin.control import note
from taskmq.transport import keeps_jobs
from taskmq.web.context import Context, Fields

from .outcome import Outcome, changed, counted, sentences

__all__ = ["pause", "purge", "resume"]


def pause(context: Context, fields: Fields, user: str) -> Outcome:
    queue, reason = fields.required("queue"), note("reason", fields.text("reason"))
    store = context.app.transport
    is_new = store.pause(queue, by=note("by", user), reason=reason)
    outcome = changed(is_new, f"Queue {queue}", "paused")
    registered = {worker.id for worker in store.workers()}
    others = [
        worker.id
        for worker in context.sampler.snapshot().live_workers
        if queue in worker.queues and worker.id not in registered
    ]
    warning = f"Real Celery workers ignore a pause: {', '.join(others)}." if others else ""
    return Outcome(sentences(outcome.message, warning), outcome.count)


def resume(context: Context, fields: Fields, user: str) -> Outcome:
    queue = fields.required("queue")
    return changed(context.app.resume(queue), f"Queue {queue}", "active")


def purge(context: Context, fields: Fields, user: str) -> Outcome:
    queue = fields.required("queue")
    count = context.app.purge(queue)
    if (monitor := context.sampler.monitor) is not None:
        monitor.state.note_purge(queue)
    rest = (
        "Running jobs, dead letters and jobs that wait for others were left."
        if keeps_jobs(context.app.transport)
        else "Jobs that workers have already received were left, also those with an ETA."
    )
    return Outcome(f"Deleted {counted(count, 'job')} from queue {queue}. {rest}", count)
