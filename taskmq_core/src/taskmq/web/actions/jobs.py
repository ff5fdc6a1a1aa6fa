"""Signal, run and submit jobs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

from taskmq.admin.bulk import by_task
from taskmq.admin.jobs import typed_due_time
from taskmq.admin.masking.edits import refuse_masks
from taskmq.admin.masking.names import SecretNames
from taskmq.admin.queue_names import check_queue
from taskmq.admin.steps import run_delayed
from taskmq.base.text import counted
from taskmq.base.validation import nearest
from taskmq.client.encrypted_stores import refuse_plaintext
from taskmq.client.signal_checks import wait_to_answer
from taskmq.errors import ConfigError, TaskmqError, TransportError
from taskmq.jobs.ids import new_id
from taskmq.jobs.options import Options
from taskmq.records import JobRecord
from taskmq.transport import keeps_jobs
from taskmq.transport.event_source import JobEvent
from taskmq.transport.remote_control import NewJob
from taskmq.web import new_jobs
from taskmq.web.context import Context, Fields
from taskmq.web.job_lookup import records_of
from taskmq.web.job_search import Matches, all_matches, is_task_name, known_tasks

from .outcome import Outcome, lines, sentences
from .selections import Bulk, seen_test

__all__ = [
    "run_again",
    "run_matches_again",
    "run_now",
    "signal",
    "submit",
]

RUN_AGAIN_GUARD = 900.0


def run_again(context: Context, fields: Fields, user: str) -> Outcome:
    jobs = list(records_of(context, fields.ids()).values())
    if not fields.is_set("preview"):
        return _run_again(context, jobs, user, is_guarded=fields.is_typed)
    question = RUN_AGAIN.question.format(counted(len(jobs), "job"))
    return Outcome(lines(question, by_task(filter(None, jobs))), len(jobs), confirm={})


def run_matches_again(context: Context, fields: Fields, user: str) -> Outcome:
    matches = all_matches(context, fields, seen_test(fields))
    # The same jobs would match again, so "repeat it" would run them twice.
    rest = "Older jobs match too: narrow the time range to reach them." if matches.has_more else ""
    matches = Matches(matches.jobs, warning=sentences(rest, matches.warning))
    apply = partial(_run_again, is_guarded=fields.is_typed)
    return replace(RUN_AGAIN, apply=apply).run(context, fields, user, matches)


def submit(context: Context, fields: Fields, user: str) -> Outcome:
    task, queue = fields.required("task").strip(), fields.text("queue").strip()
    known = known_tasks(context)
    if task not in known and not is_task_name(context, task):
        raise ConfigError(
            f"no app, worker or job has a task {task!r}{nearest(task, sorted(known))}"
        )
    args, kwargs = fields.arguments("args"), fields.arguments("kwargs")
    refuse_masks("the arguments", [args, kwargs], SecretNames(context.app.config.secret_names))
    eta, key = fields.when("eta"), fields.text("key") or None
    Options(eta=eta)  # the checks of a native submit, also for a Celery task
    if fields.is_typed and eta is not None:
        typed_due_time("eta", eta, context.app._runtime.clock.now())
    if fields.is_typed and queue:
        check_queue(context.app.transport, context.queues(), queue)
    job = _submit(context, NewJob(task, args, kwargs, queue or None, eta=eta, key=key))
    if not job.created:
        return Outcome(f"Nothing was submitted: job {job.id} has the same key.", 0, job.id)
    return Outcome(f"Submitted job {job.id}.", 1, job.id)


def signal(context: Context, fields: Fields, user: str) -> Outcome:
    """The API passes ``value``, and the form passes it as text in ``value_json``."""
    job_id, name = fields.required("id"), fields.required("name")
    text = fields.values.get("value_json", "")
    has_text = text.strip() if isinstance(text, str) else fields.text("value_json")
    value = fields.parsed("value_json", "the value") if has_text else fields.values.get("value")
    refuse_plaintext(context.app._runtime)
    key, wait = fields.text("key") or None, fields.text("wait") or None
    if wait is None and fields.is_typed:
        wait = wait_to_answer(context.app.transport, job_id, name, key)
    context.app.result(job_id).signal(name, value, key=key, wait=wait)
    return Outcome(f"Sent the signal {name}.", 1)


def run_now(context: Context, fields: Fields, user: str) -> Outcome:
    app = context.app
    if reason := run_delayed(app.transport, fields.required("id"), app._runtime.clock.now()):
        return Outcome(f"Nothing was changed: the job {reason}.", 0)
    return Outcome("The job is ready to run.", 1)


def _run_again(
    context: Context, jobs: Sequence[JobRecord | None], user: str, *, is_guarded: bool = False
) -> Outcome:
    """An outage ends the loop, so that the message can say how many were submitted before it."""
    new: list[str] = []
    skipped, is_gated = Counter[str](), False
    for number, job in enumerate(jobs):
        try:
            copy = _copy(context, job)
            with _once(context, job if is_guarded else None):
                submitted = _submit(context, copy)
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
    return Outcome(sentences(head, gate, *reasons), len(new), only, skipped.total())


RUN_AGAIN = Bulk("Submit a copy of {}, with the same arguments?", "job", _run_again)


@contextmanager
def _once(context: Context, job: JobRecord | None) -> Iterator[None]:
    """A finished job looks the same after it was run again, so another page could repeat that."""
    store = context.app.transport
    if job is None or not keeps_jobs(store):
        yield
        return
    name, owner = f"run-again:{job.id}", new_id()
    if not store.acquire(name, owner, RUN_AGAIN_GUARD):
        raise ConfigError("it was run again in the last 15 minutes. Its copy can be run again")
    try:
        yield
    except TaskmqError:
        store.surrender(name, owner)
        raise


def _submit(context: Context, job: NewJob) -> new_jobs.Submitted:
    """The new job has a page at once, also where only a worker's event would name it."""
    submitted, now = new_jobs.submit(context.app, job), context.app._runtime.clock.now()
    if (monitor := context.job_monitor) is not None:
        monitor.state.add_job_event(
            JobEvent(kind="sent", job_id=submitted.id, at=now, task=job.task, queue=job.queue or "")
        )
    return submitted


def _copy(context: Context, job: JobRecord | None) -> NewJob:
    if job is None:
        raise ConfigError("no such job is known")
    return new_jobs.copy_of(context.app, job)
