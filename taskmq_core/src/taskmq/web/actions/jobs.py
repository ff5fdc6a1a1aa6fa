"""Revoke, terminate, signal, run and submit jobs."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Mapping

from taskmq.admin.control import BATCH, note, revoke_ids
from taskmq.admin.secret_masking import MASK
from taskmq.admin.steps import run_delayed
from taskmq.errors import ConfigError, TaskmqError, TransportError
from taskmq.model.job_sending import NewJob
from taskmq.records import JobRecord
from taskmq.states import TERMINAL, JobState
from taskmq.support.slices import pages_of
from taskmq.support.validation import nearest
from taskmq.transport import keeps_jobs
from taskmq.web import new_jobs
from taskmq.web.context import Context, Fields
from taskmq.web.job_search import all_matches, is_task_name, known_tasks, records_of

from .outcome import Outcome, counted, sentences

__all__ = [
    "revoke",
    "revoke_matches",
    "run_again",
    "run_matches_again",
    "run_now",
    "signal",
    "submit",
    "terminate",
    "terminate_matches",
]

THREAD_POOLS = ("threads", "thread", "solo")
"""The pools that cannot kill a job."""

Selection = Mapping[str, JobRecord | None]
"""Jobs by id. ``None`` is an id that nothing knows; its message may still be in the broker."""


def revoke(context: Context, fields: Fields, user: str) -> Outcome:
    return _revoke(context, records_of(context, fields.ids()), user, terminate=False)


def terminate(context: Context, fields: Fields, user: str) -> Outcome:
    return _revoke(context, records_of(context, fields.ids()), user, terminate=True)


def revoke_matches(context: Context, fields: Fields, user: str) -> Outcome:
    return _revoke_matches(context, fields, user, terminate=False)


def terminate_matches(context: Context, fields: Fields, user: str) -> Outcome:
    return _revoke_matches(context, fields, user, terminate=True)


def run_again(context: Context, fields: Fields, user: str) -> Outcome:
    return _run_again(context, records_of(context, fields.ids()))


def run_matches_again(context: Context, fields: Fields, user: str) -> Outcome:
    matches = all_matches(context, fields, lambda job: job.state in TERMINAL)
    outcome = _run_again(context, {job.id: job for job in matches.jobs})
    # The same jobs would match again, so "repeat it" would run them twice.
    rest = "Older jobs match too: narrow the time range to reach them." if matches.note else ""
    return Outcome(sentences(outcome.message, rest), outcome.count)


def submit(context: Context, fields: Fields, user: str) -> Outcome:
    task, queue = fields.required("task").strip(), fields.text("queue").strip()
    known = known_tasks(context)
    if not is_task_name(context, task):
        raise ConfigError(
            f"no app, worker or job has a task {task!r}{nearest(task, sorted(known))}"
        )
    args, kwargs = fields.arguments("args"), fields.arguments("kwargs")
    if json.dumps(MASK) in json.dumps([args, kwargs]):
        raise ConfigError(
            f"the arguments contain {MASK}, which stands for a hidden value: enter it"
        )
    job = new_jobs.submit(context.app, NewJob(task, args, kwargs, queue or None))
    if not job.created:
        return Outcome(f"Nothing was submitted: job {job.id} has the same key.", 0, job.id)
    return Outcome(f"Submitted job {job.id}.", 1, job.id)


def signal(context: Context, fields: Fields, user: str) -> Outcome:
    """The API passes ``value``, and the form passes it as text in ``value_json``."""
    job_id, name = fields.required("id"), fields.required("name")
    has_text = fields.text("value_json").strip()
    value = fields.parsed("value_json", "the value") if has_text else fields.values.get("value")
    context.app.result(job_id).signal(name, value, key=fields.text("key") or None)
    return Outcome(f"Sent the signal {name}.", 1)


def run_now(context: Context, fields: Fields, user: str) -> Outcome:
    app = context.app
    if reason := run_delayed(app.transport, fields.required("id"), app.clock.now()):
        return Outcome(f"Nothing was changed: the job {reason}.", 0)
    return Outcome("The job is ready to run.", 1)


def _revoke_matches(context: Context, fields: Fields, user: str, *, terminate: bool) -> Outcome:
    matches = all_matches(context, fields, lambda job: job.state not in TERMINAL)
    outcome = _revoke(context, {job.id: job for job in matches.jobs}, user, terminate=terminate)
    return Outcome(sentences(outcome.message, matches.note), outcome.count)


def _revoke(context: Context, jobs: Selection, user: str, *, terminate: bool) -> Outcome:
    store, control = context.app.transport, context.remote_control
    ids = [job_id for job_id, job in jobs.items() if job is None or job.state not in TERMINAL]
    problem = ""
    if keeps_jobs(store) or control is None:
        done = [
            is_revoked
            for page in pages_of(ids, BATCH)
            for is_revoked in revoke_ids(store, page, terminate=terminate, by=note("by", user))
        ]
        ids = [job_id for job_id, is_revoked in zip(ids, done, strict=True) if is_revoked]
        head = f"Revoked {counted(len(ids), 'job')}."
    else:
        head = f"Asked the workers to revoke {counted(len(ids), 'job')}."
    if control is not None and context.sampler.monitor is not None:
        try:  # real Celery workers do not read the store
            for page in pages_of(ids, BATCH):
                control.revoke(page, terminate=terminate)
        except TransportError:
            if not keeps_jobs(store):
                raise
            problem = "The broadcast failed, so real Celery workers were not told."
    rest = len(jobs) - len(ids)
    others = f"{counted(rest, 'job')} had already finished, or could not be found." if rest else ""
    running = [job for job in map(jobs.get, ids) if job and job.state is JobState.RUNNING]
    effect = _effect_on_running(context, running, terminate=terminate)
    return Outcome(sentences(head, effect, others, problem), len(ids))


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


def _run_again(context: Context, jobs: Selection) -> Outcome:
    """An outage ends the loop, so that the message can say how many were submitted before it."""
    new: list[str] = []
    skipped, is_gated = Counter[str](), False
    for number, job in enumerate(jobs.values()):
        try:
            copy = _copy(context, job)
            submitted = new_jobs.submit(context.app, copy)
        except TransportError:
            if not new:
                raise
            skipped["the store or broker became unavailable"] = len(jobs) - number
            break
        except TaskmqError as error:  # other errors' texts may quote an argument
            skipped[str(error) if type(error) is ConfigError else type(error).__name__] += 1
            continue
        if submitted.created:
            new.append(submitted.id)
            is_gated |= bool(copy.original and copy.original.dedup)
        else:
            skipped["a job with the same key exists"] += 1
    only = new[0] if len(new) == 1 else None
    head = f"Submitted job {only}." if only else f"Submitted {counted(len(new), 'job')}."
    gate = "A worker skips a job whose dedup key is still held." if is_gated else ""
    reasons = (f"Skipped {count:,}: {reason}." for reason, count in skipped.most_common(5))
    return Outcome(sentences(head, gate, *reasons), len(new), only)


def _copy(context: Context, job: JobRecord | None) -> NewJob:
    if job is None:
        raise ConfigError("no such job is known")
    return new_jobs.copy_of(context.app, job)
