"""The actions that change the store, for both forms and the JSON API."""

from __future__ import annotations

import json
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from taskmq.admin.control import note, revoke_ids
from taskmq.admin.dead_letters import bury_with_logs
from taskmq.admin.schedules import external_schedules
from taskmq.admin.steps import run_delayed
from taskmq.codec import Payload
from taskmq.errors import ConfigError, UnknownSchedule
from taskmq.records import JobFilter, JobRecord
from taskmq.scheduler import Schedules

from .context import Context, Fields
from .job_data import error_kind
from .views.workflows import run_of

__all__ = ["ACTIONS", "Outcome", "perform"]

logger = logging.getLogger("taskmq.web.audit")

TARGETS = ("queue", "name", "id", "ids", "task", "error", "all", "from_step")
"""The fields that are logged. Edited arguments and signal values may hold secrets."""


@dataclass(frozen=True)
class Outcome:
    """``count`` is how many things changed; ``job`` is the id of a job that was submitted."""

    message: str
    count: int
    job: str | None = None


def perform(context: Context, action: str, fields: Fields, user: str) -> Outcome:
    """Run an action and log one line, whether it succeeds or fails."""
    target = {name: fields.values[name] for name in TARGETS if fields.values.get(name)}
    try:
        outcome = ACTIONS[action](context, fields, user)
    except Exception as error:
        logger.warning("%r: %s %r failed: %s", user, action, target, type(error).__name__)
        raise
    finally:
        context.sampler.invalidate()
    logger.info("%r: %s %r changed %d", user, action, target, outcome.count)
    return outcome


def pause_queue(context: Context, fields: Fields, user: str) -> Outcome:
    queue, reason = fields.required("queue"), note("reason", fields.text("reason"))
    changed = context.app.transport.pause(queue, by=note("by", user), reason=reason)
    return Outcome(f"Queue {queue} is paused.", int(changed))


def resume_queue(context: Context, fields: Fields, user: str) -> Outcome:
    queue = fields.required("queue")
    return Outcome(f"Queue {queue} is active.", int(context.app.resume(queue)))


def revoke_jobs(context: Context, fields: Fields, user: str) -> Outcome:
    ids = fields.ids()
    if (monitor := context.job_monitor) is not None:
        monitor.source.revoke(ids)
        asked = f"Asked the workers to revoke {_counted(len(ids), 'job')}."
        return Outcome(f"{asked} A job that has started runs to its end.", len(ids))
    count = sum(revoke_ids(context.app.transport, ids, by=note("by", user)))
    rest = "" if count == len(ids) else " The others had already finished."
    return Outcome(f"Revoked {_counted(count, 'job')}.{rest}", count)


def signal_job(context: Context, fields: Fields, user: str) -> Outcome:
    """The API passes ``value``, and the form passes it as text in ``value_json``."""
    job_id, name = fields.required("id"), fields.required("name")
    text = fields.text("value_json").strip()
    value = _parsed("the value", text) if text else fields.values.get("value")
    context.app.result(job_id).signal(name, value, key=fields.text("key") or None)
    return Outcome(f"Sent the signal {name}.", 1)


def run_job_now(context: Context, fields: Fields, user: str) -> Outcome:
    app = context.app
    if reason := run_delayed(app.transport, fields.required("id"), app.clock.now()):
        return Outcome(f"Nothing was changed: the job {reason}.", 0)
    return Outcome("The job is ready to run.", 1)


def replay_letters(context: Context, fields: Fields, user: str) -> Outcome:
    count = context.app.dead_letters.replay_letters(_selected(context, fields))
    return Outcome(f"Replayed {_counted(count, 'dead letter')}.", count)


def delete_letters(context: Context, fields: Fields, user: str) -> Outcome:
    count = bury_with_logs(context.app.transport, [each.id for each in _selected(context, fields)])
    return Outcome(f"Deleted {_counted(count, 'dead letter')}.", count)


def edit_letter(context: Context, fields: Fields, user: str) -> Outcome:
    letter = context.app.dead_letters.get(fields.required("id"))
    context.app.dead_letters.replay(
        letter.id,
        args=_edited(context, letter, "args", fields.values.get("args")),
        kwargs=_edited(context, letter, "kwargs", fields.values.get("kwargs")),
        queue=None if fields.text("queue").strip() in ("", letter.queue) else fields.text("queue"),
        from_step=fields.text("from_step") or None,
    )
    return Outcome("Replayed the dead letter with your changes.", 1)


def pause_schedule(context: Context, fields: Fields, user: str) -> Outcome:
    name = fields.required("name")
    return Outcome(f"Schedule {name} is paused.", int(Schedules(context.app).pause(name, by=user)))


def resume_schedule(context: Context, fields: Fields, user: str) -> Outcome:
    name = fields.required("name")
    return Outcome(f"Schedule {name} is active.", int(Schedules(context.app).resume(name)))


def run_schedule(context: Context, fields: Fields, user: str) -> Outcome:
    name = fields.required("name")
    try:
        job_id = Schedules(context.app).run(name)
    except UnknownSchedule:
        if (external := external_schedules(context.app)) is None:
            raise
        job_id = external.run(name)
    return Outcome(f"Enqueued a run of {name}.", 1, job_id)


def retry_workflow(context: Context, fields: Fields, user: str) -> Outcome:
    count = run_of(context.app, fields.required("id")).retry()
    return Outcome(f"Retried {_counted(count, 'failed job')}.", count)


def cancel_workflow(context: Context, fields: Fields, user: str) -> Outcome:
    count = run_of(context.app, fields.required("id")).cancel(by=user)
    return Outcome(f"Revoked {_counted(count, 'job')}.", count)


def pause_workflow(context: Context, fields: Fields, user: str) -> Outcome:
    run = run_of(context.app, fields.required("id"))
    return Outcome("The workflow is paused.", int(run.pause(reason=fields.text("reason"), by=user)))


def resume_workflow(context: Context, fields: Fields, user: str) -> Outcome:
    changed = run_of(context.app, fields.required("id")).resume()
    return Outcome("The workflow is resumed.", int(changed))


ACTIONS: dict[str, Callable[[Context, Fields, str], Outcome]] = {
    "queues/pause": pause_queue,
    "queues/resume": resume_queue,
    "jobs/revoke": revoke_jobs,
    "jobs/signal": signal_job,
    "jobs/run-now": run_job_now,
    "dead-letters/replay": replay_letters,
    "dead-letters/delete": delete_letters,
    "dead-letters/edit": edit_letter,
    "schedules/pause": pause_schedule,
    "schedules/resume": resume_schedule,
    "schedules/run": run_schedule,
    "workflows/retry": retry_workflow,
    "workflows/cancel": cancel_workflow,
    "workflows/pause": pause_workflow,
    "workflows/resume": resume_workflow,
}


def _selected(context: Context, fields: Fields) -> list[JobRecord]:
    """The dead letters named by ``ids``, or all that match ``task``, ``error`` and ``queue``."""
    task, error, queue = fields.text("task"), fields.text("error"), fields.text("queue")
    is_all = fields.values.get("all") in (True, "true")
    if "ids" in fields.values or not (task or error or queue or is_all):
        ids = tuple(fields.ids())
        return context.app.transport.find(JobFilter(dead=True, ids=ids, limit=len(ids)))
    letters = context.app.dead_letters.list(task=task or None, queue=queue or None)
    return [letter for letter in letters if error in ("", error_kind(letter))]


def _edited(context: Context, letter: JobRecord, name: str, given: object) -> Any:
    """The new value of ``args`` or ``kwargs``; ``None`` if it is unchanged."""
    if given is None:
        return None
    stored = context.data.arguments(letter)[name]
    if not stored.editable:
        raise ConfigError(f"{name} cannot be edited here. {stored.note}")
    value = _parsed(name, given) if isinstance(given, str) else given
    kind, example = (list, '[1, "a"]') if name == "args" else (dict, '{"name": 1}')
    if not isinstance(value, kind):
        raise ConfigError(f"{name} must look like {example}")
    if json.dumps(value) == json.dumps(json.loads(stored.text)):
        return None
    value = context.data.redaction(letter).unmasked(name, value)
    # The job's own JSON codec restores tagged values, such as datetimes.
    return context.app.codecs.decode(Payload(stored.codec, json.dumps(value).encode()))


def _parsed(name: str, text: str) -> Any:
    try:
        return json.loads(text)
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"{name} is not valid JSON: {error}") from None


def _counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}" + ("" if count == 1 else "s")
