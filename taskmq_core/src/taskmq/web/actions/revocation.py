"""Revoke and terminate jobs, and say what that does to each kind of them."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from taskmq.admin.bulk import by_task, effect_of_ending
from taskmq.admin.control import BATCH, note, revoke_in_pages
from taskmq.admin.revoked_jobs import jobs_behind
from taskmq.base.slices import pages_of
from taskmq.base.text import counted
from taskmq.errors import TransportError
from taskmq.records import JobRecord
from taskmq.states import TERMINAL, JobState
from taskmq.transport import keeps_jobs
from taskmq.web.context import Context, Fields
from taskmq.web.job_lookup import records_of
from taskmq.web.job_search import all_matches

from .outcome import Outcome, lines, sentences
from .selections import Bulk, seen_test

__all__ = [
    "REVOKE",
    "revoke",
    "revoke_matches",
    "revoke_stored",
    "terminate",
    "terminate_matches",
]

THREAD_POOLS = ("threads", "thread", "solo")
"""The pools that cannot kill a job."""

STAYS_IN_QUEUE = (
    "A revoked message counts as ready until a worker discards it. A real Celery worker that "
    "starts later may still run it: to rule that out, empty the queue."
)

NONE_UNFINISHED = "Nothing was changed: no selected job is unfinished."

Selection = Mapping[str, JobRecord | None]
"""Jobs by id. ``None`` is an id that nothing knows; its message may still be in the broker."""


def revoke(context: Context, fields: Fields, user: str) -> Outcome:
    return _revoke_named(context, fields, user, terminate=False)


def terminate(context: Context, fields: Fields, user: str) -> Outcome:
    return _revoke_named(context, fields, user, terminate=True)


def revoke_matches(context: Context, fields: Fields, user: str) -> Outcome:
    return _revoke_matches(context, fields, user, terminate=False)


def terminate_matches(context: Context, fields: Fields, user: str) -> Outcome:
    return _revoke_matches(context, fields, user, terminate=True)


def _revoke_named(context: Context, fields: Fields, user: str, *, terminate: bool) -> Outcome:
    """As a handle does: the last job of a chain stands for all its steps."""
    jobs = records_of(context, fields.ids())
    others = [id for _, ids in jobs_behind(context.app.transport, list(jobs)) for id in ids]
    selection = jobs | {id: None for id in others if id not in jobs}
    if not fields.is_set("preview"):
        return _revoke_jobs(context, selection, user, terminate=terminate)
    ids = _unfinished(selection)
    if not ids:
        return Outcome(NONE_UNFINISHED, 0)
    question = lines(
        (TERMINATE if terminate else REVOKE).question.format(counted(len(ids), "job")),
        by_task(filter(None, map(selection.get, ids))),
        effect_of_ending(context.app.transport, ids),
    )
    return Outcome(question, len(ids), confirm={})


def _revoke_matches(context: Context, fields: Fields, user: str, *, terminate: bool) -> Outcome:
    is_seen = seen_test(fields)
    matches = all_matches(context, fields, lambda job: job.state not in TERMINAL and is_seen(job))
    return (TERMINATE if terminate else REVOKE).run(context, fields, user, matches)


def _bulk(question: str, *, terminate: bool) -> Bulk:
    def apply(context: Context, jobs: list[JobRecord], user: str) -> Outcome:
        return _revoke_jobs(context, {job.id: job for job in jobs}, user, terminate=terminate)

    def effect(context: Context, jobs: list[JobRecord]) -> str:
        return effect_of_ending(context.app.transport, [job.id for job in jobs])

    return Bulk(f"{question} This cannot be undone.", "job", apply, effect, NONE_UNFINISHED)


REVOKE = _bulk("Revoke {}?", terminate=False)
TERMINATE = _bulk("Revoke {}, and kill any that is running?", terminate=True)


def _unfinished(jobs: Selection) -> list[str]:
    return [job_id for job_id, job in jobs.items() if job is None or job.state not in TERMINAL]


def _revoke_jobs(context: Context, jobs: Selection, user: str, *, terminate: bool) -> Outcome:
    store, control = context.app.transport, context.remote_control
    ids, remarks = _unfinished(jobs), []
    if keeps_jobs(store) or control is None:
        messages = _messages(context, [job for job in map(jobs.get, ids) if job])
        remarks.append(effect_of_ending(store, ids))
        ids = revoke_stored(context, ids, user, terminate=terminate)
        head = f"Revoked {counted(len(ids), 'job')}."
        if messages and context.sampler.monitor is not None:
            ended = {"state": JobState.REVOKED, "finished_at": context.app._runtime.clock.now()}
            context.sampler.monitor.state.remember([replace(job, **ended) for job in messages])
            remarks.append(STAYS_IN_QUEUE)
    else:
        head = f"Asked the workers to revoke {counted(len(ids), 'job')}."
    if control is not None and context.sampler.monitor is not None:
        try:  # real Celery workers do not read the store
            for page in pages_of(ids, BATCH):
                control.revoke(page, terminate=terminate)
        except TransportError:
            if not keeps_jobs(store):
                raise
            remarks.append("The broadcast failed, so real Celery workers were not told.")
    if rest := len(jobs) - len(ids):
        remarks.append(f"{counted(rest, 'job')} had already finished, or could not be found.")
    running = [job for job in map(jobs.get, ids) if job and job.state is JobState.RUNNING]
    effect = _effect_on_running(context, running, terminate=terminate)
    return Outcome(sentences(head, effect, *remarks), len(ids), left=rest)


def _messages(context: Context, jobs: list[JobRecord]) -> list[JobRecord]:
    """The jobs that still wait in a broker's queue, outside the store."""
    waiting = [job for job in jobs if job.state is JobState.QUEUED and not job.worker]
    return [
        job
        for page in pages_of(waiting if context.sampler.monitor else [], BATCH)
        for job, stored in zip(page, context.jobs.get([each.id for each in page]), strict=True)
        if stored is None
    ]


def revoke_stored(context: Context, ids: list[str], user: str, *, terminate: bool) -> list[str]:
    """Returns the ids that were revoked."""
    store, ports = context.app.transport, context.app._runtime.operator_ports
    return revoke_in_pages(store, ids, terminate=terminate, by=note("by", user), ports=ports)


def _effect_on_running(context: Context, running: list[JobRecord], *, terminate: bool) -> str:
    if not running:
        return ""
    unless = "unless the task checks for cancellation"
    if not terminate:
        return f"{counted(len(running), 'running job')} may go on to the end, {unless}."
    pools = {name: worker.pool for name, worker in context.live_workers().items()}
    safe = sum(pools.get(job.worker or "") in THREAD_POOLS for job in running)
    killed = len(running) - safe
    return sentences(
        f"{counted(killed, 'running job')} will be killed." if killed else "",
        f"{counted(safe, 'running job')} cannot be killed, because the pool uses threads, and "
        f"will go on {unless}."
        if safe
        else "",
    )
