"""Pause, resume and empty a queue."""

from __future__ import annotations

from dataclasses import replace

from taskmq.admin.bulk import effect_of_purge
from taskmq.admin.control import BATCH, note
from taskmq.base.slices import pages_of
from taskmq.base.text import counted
from taskmq.records import JobRecord, QueueStats
from taskmq.states import JobState
from taskmq.transport import keeps_jobs
from taskmq.transport.event_source import event_source_of
from taskmq.web import job_search
from taskmq.web.context import Context, Fields
from taskmq.web.job_search import Matches, all_matches

from .outcome import Outcome, changed, lines, sentences
from .revocation import REVOKE, revoke_stored
from .selections import STALE, seen_test

__all__ = ["pause", "purge", "resume"]

EMPTY = replace(
    REVOKE, question="Revoke the queue's {}? This cannot be undone.", noun="waiting job"
)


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
    """Revoke the jobs that the operator has seen, where they can be listed. Otherwise delete the
    whole queue, unless that would take suspended jobs with half of their work done."""
    queue, store = fields.required("queue"), context.app.transport
    depth = next(iter(store.stats([queue])), QueueStats(queue=queue))
    waiting, is_preview = depth.ready + depth.delayed + depth.held, fields.is_set("preview")
    has_messages = not keeps_jobs(store) or event_source_of(store) is not None
    can_list = not has_messages and waiting <= job_search.MAX_MATCHES
    if depth.suspended or "seen" in fields.values or (is_preview and can_list):
        outcome = EMPTY.run(context, fields, user, _unstarted(context, fields))
        stay = f"{counted(depth.suspended, 'suspended job')} will stay: revoke them under Jobs."
        join = lines if is_preview else sentences
        return replace(outcome, message=join(outcome.message, stay if depth.suspended else ""))
    if is_preview and not waiting:
        return Outcome(STALE, 0)
    count = counted(waiting, "job")
    if is_preview:
        text = f"Permanently delete the {count} in queue {queue}?"
        question = lines(text, effect_of_purge(store, queue))
        return Outcome(question, waiting, confirm={"at_most": str(waiting)})
    if (at_most := fields.number("at_most")) is not None and waiting > at_most:
        question = (
            f"Queue {queue} has grown to {count}, and can only be emptied as a whole. Delete them "
            "all, with any that arrive before you answer?"
        )
        return Outcome(question, waiting, confirm={"at_most": ""})
    return _delete_all(context, queue, user)


def _unstarted(context: Context, fields: Fields) -> Matches:
    is_seen = seen_test(fields)

    def applies(job: JobRecord) -> bool:
        is_queued = job.state in (JobState.QUEUED, JobState.RETRYING)
        return is_queued and not job.has_suspended and is_seen(job)

    return all_matches(context, fields, applies)


def _delete_all(context: Context, queue: str, user: str) -> Outcome:
    store = context.app.transport
    has_store, effect = keeps_jobs(store), effect_of_purge(store, queue)
    count = _revoke_delayed(context, queue, user) if has_store else 0
    count += context.app.purge(queue)
    holders = _workers_outside_store(context, queue)
    if (monitor := context.sampler.monitor) is not None:
        monitor.state.note_purge(queue, holders)
    message = sentences(
        f"Deleted {counted(count, 'job')} from queue {queue}.",
        effect,
        "Running jobs and dead letters were left." if has_store else "",
        f"Jobs that {', '.join(holders) or 'workers'} already received will still run, also those "
        "with an ETA: revoke them under Jobs."
        if holders or not has_store
        else "",
    )
    return Outcome(message, count)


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
