"""Replay, delete and edit dead letters."""

from __future__ import annotations

from itertools import islice
from typing import Any

from taskmq.admin.bulk import effect_of_deleting
from taskmq.admin.dead_letters import bury_with_logs
from taskmq.admin.queue_names import check_queue
from taskmq.base.text import counted
from taskmq.codec import Payload
from taskmq.codec.exact_numbers import dump_exact, load_exact
from taskmq.errors import ConfigError
from taskmq.records import JobFilter, JobRecord
from taskmq.web import job_search
from taskmq.web.context import Context, Fields
from taskmq.web.job_data import error_kind
from taskmq.web.job_search import Matches, all_matches

from .outcome import Outcome, sentences
from .selections import STALE, Bulk, seen_test

__all__ = ["delete", "delete_matches", "edit", "replay", "replay_matches"]


def replay(context: Context, fields: Fields, user: str) -> Outcome:
    return REPLAY.run(context, fields, user, _selected(context, fields))


def delete(context: Context, fields: Fields, user: str) -> Outcome:
    return DELETE.run(context, fields, user, _selected(context, fields))


def replay_matches(context: Context, fields: Fields, user: str) -> Outcome:
    return REPLAY.run(context, fields, user, _matches(context, fields))


def delete_matches(context: Context, fields: Fields, user: str) -> Outcome:
    return DELETE.run(context, fields, user, _matches(context, fields))


def edit(context: Context, fields: Fields, user: str) -> Outcome:
    """Replay a dead letter or a parked job, with any changes."""
    app, job = context.app, context.app.dead_letters._editable(fields.required("id"))
    if not seen_test(fields)(job):
        return Outcome(STALE, 0)
    queue = fields.text("queue").strip()
    changes = {
        "args": _edited(context, fields, job, "args"),
        "kwargs": _edited(context, fields, job, "kwargs"),
        "queue": None if queue in ("", job.queue) else queue,
        "from_step": fields.text("from_step").strip() or None,
    }
    if changes["queue"] is not None:
        check_queue(app.transport, context.queues(), queue, may_be_new=not fields.is_typed)
    app.dead_letters.replay(job.id, **changes)
    if all(change is None for change in changes.values()):
        return Outcome("Replayed 1 dead letter.", 1)
    what = "dead letter" if job.dead_reason else "parked job"
    return Outcome(f"Replayed the {what} with your changes.", 1)


def _replay(context: Context, letters: list[JobRecord], user: str) -> Outcome:
    count = context.app.dead_letters.replay_letters(letters)
    left = len(letters) - count
    why = f"Left {left:,} whose arguments or workflow were not kept, or that had just gone."
    message = sentences(f"Replayed {counted(count, 'dead letter')}.", why if left else "")
    return Outcome(message, count, left=left)


def _effect_of_replay(context: Context, letters: list[JobRecord]) -> str:
    count = len({letter.workflow for letter in letters if letter.workflow})
    return f"The skipped jobs of {counted(count, 'workflow')} may then run too." if count else ""


def _delete(context: Context, letters: list[JobRecord], user: str) -> Outcome:
    count = bury_with_logs(context.app.transport, [each.id for each in letters])
    return Outcome(f"Deleted {counted(count, 'dead letter')}.", count, left=len(letters) - count)


def _effect_of_delete(context: Context, letters: list[JobRecord]) -> str:
    return effect_of_deleting(context.app.transport, letters, context.app._runtime.clock.now())


NO_LETTERS = (
    "Nothing was changed: no selected job is a dead letter. It has been replayed or deleted, or it "
    "failed on a real Celery worker, which keeps nothing to replay."
)
REPLAY = Bulk("Replay {}?", "dead letter", _replay, _effect_of_replay, NO_LETTERS)
DELETE = Bulk("Permanently delete {}?", "dead letter", _delete, _effect_of_delete, NO_LETTERS)


def _matches(context: Context, fields: Fields) -> Matches:
    is_seen = seen_test(fields)
    return all_matches(context, fields, lambda job: job.dead_reason is not None and is_seen(job))


def _selected(context: Context, fields: Fields) -> Matches:
    """The dead letters that match all of ``ids``, ``task``, ``error`` and ``queue``."""
    task, error, queue = fields.text("task"), fields.text("error"), fields.text("queue")
    if "ids" in fields.values or not (task or error or queue or fields.is_set("all")):
        ids = tuple(fields.ids())
        wanted = JobFilter(
            dead=True, ids=ids, task=task or None, queue=queue or None, limit=len(ids)
        )
        letters = iter(context.app.transport.find(wanted))
    else:
        letters = context.app.dead_letters.list(task=task or None, queue=queue or None)
    letters = (letter for letter in letters if error in ("", error_kind(letter)))
    limit = job_search.MAX_MATCHES if fields.is_set("preview") else None  # for the size of `seen`
    return Matches(list(islice(letters, limit)), has_more=next(letters, None) is not None)


def _edited(context: Context, fields: Fields, letter: JobRecord, name: str) -> Any:
    """The new value of ``args`` or ``kwargs``; ``None`` if it is unchanged."""
    if fields.values.get(name) is None:
        return None
    stored = context.data.arguments(letter)[name]
    if not stored.editable:
        raise ConfigError(f"{name} cannot be edited here. {stored.note}")
    value = fields.arguments(name)
    if dump_exact(value) == dump_exact(load_exact(stored.text)):
        return None
    value = context.data.redaction(letter).unmasked(name, value)
    # The job's own JSON codec restores tagged values, such as datetimes.
    return context.app.codecs.exact.decode(Payload(stored.codec, dump_exact(value).encode()))
