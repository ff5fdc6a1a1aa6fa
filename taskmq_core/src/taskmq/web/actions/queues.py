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
from taskmq.web.context import Context, Fields
from taskmq.web.job_search import Accept, Matches, all_matches

from .outcome import Outcome, changed, lines, sentences
from .revocation import REVOKE, revoke_stored
from .selections import seen_test

__all__ = ["pause", "purge", "resume"]

EMPTY = replace(
    REVOKE,
    question="Remove the queue's {}? This cannot be undone.",
    noun="waiting job",
    nothing="Nothing was changed: the queue has no waiting job.",
)
WHOLE = "It can only be emptied as a whole, so jobs that arrive until you answer are deleted too."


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
    """Take the jobs that the operator has seen, where they can be listed. Otherwise delete the
    whole queue, unless that would take suspended jobs with half of their work done."""
    queue, store = fields.required("queue"), context.app.transport
    is_preview, is_checked = fields.is_set("preview"), "seen" in fields.values
    waiting, suspended = _depth(context, queue)
    if is_checked and not (is_preview or suspended) and _has_only_seen_messages(context, fields):
        return _delete_all(context, queue, user)
    is_listed = suspended or is_checked or (is_preview and keeps_jobs(store))
    listed = _unstarted(context, fields, seen_test(fields)) if is_listed else Matches([])
    if suspended or is_checked or (listed.jobs and not listed.has_more):
        outcome = EMPTY.run(context, fields, user, listed)
        stay = f"{counted(suspended, 'suspended job')} will stay: revoke them under Jobs."
        join = lines if is_preview else sentences
        return replace(outcome, message=join(outcome.message, stay if suspended else ""))
    if is_preview and not waiting:
        return Outcome(EMPTY.nothing, 0)
    count = counted(waiting, "job")
    if is_preview:
        question = lines(
            f"Permanently delete everything in queue {queue}? It has {count} now.",
            WHOLE,
            effect_of_purge(store, queue),
        )
        return Outcome(question, waiting, confirm={"at_most": str(waiting)})
    if (at_most := fields.number("at_most")) is not None and waiting > at_most:
        question = lines(f"Queue {queue} has grown to {count}. Delete them all?", WHOLE)
        return Outcome(question, waiting, confirm={"at_most": ""})
    return _delete_all(context, queue, user)


def _depth(context: Context, queue: str) -> tuple[int, int]:
    """The jobs that a purge would delete, and the suspended ones among them."""
    depth = next(iter(context.app.transport.stats([queue])), QueueStats(queue=queue))
    return depth.ready + depth.delayed + depth.held, depth.suspended


def _has_only_seen_messages(context: Context, fields: Fields) -> bool:
    """Celery's messages are then deleted, since revoked ones stay until a worker discards them."""
    if event_source_of(context.app.transport) is None or not keeps_jobs(context.app.transport):
        return False
    before = _depth(context, fields.text("queue"))
    listed = _unstarted(context, fields)
    is_seen = not listed.has_more and all(map(seen_test(fields), listed.jobs))
    return is_seen and bool(listed.jobs) and before == _depth(context, fields.text("queue"))


def _unstarted(context: Context, fields: Fields, accept: Accept = lambda _: True) -> Matches:
    def applies(job: JobRecord) -> bool:
        is_queued = job.state in (JobState.QUEUED, JobState.RETRYING)
        return is_queued and not job.has_suspended and accept(job)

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
