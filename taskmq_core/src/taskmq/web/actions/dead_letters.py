"""Replay, delete and edit dead letters."""

from __future__ import annotations

from typing import Any

from taskmq.admin.dead_letters import bury_with_logs
from taskmq.base.text import counted
from taskmq.codec import Payload
from taskmq.codec.exact_numbers import dump_exact, load_exact
from taskmq.errors import ConfigError
from taskmq.records import JobFilter, JobRecord
from taskmq.web.context import Context, Fields
from taskmq.web.job_data import error_kind
from taskmq.web.job_search import all_matches

from .outcome import Outcome, sentences

__all__ = ["delete", "delete_matches", "edit", "replay", "replay_matches"]


def replay(context: Context, fields: Fields, user: str) -> Outcome:
    return _replay(context, _selected(context, fields))


def delete(context: Context, fields: Fields, user: str) -> Outcome:
    return _delete(context, _selected(context, fields))


def replay_matches(context: Context, fields: Fields, user: str) -> Outcome:
    matches = all_matches(context, fields, lambda job: job.dead_reason is not None)
    return _replay(context, matches.jobs, matches.note)


def delete_matches(context: Context, fields: Fields, user: str) -> Outcome:
    matches = all_matches(context, fields, lambda job: job.dead_reason is not None)
    return _delete(context, matches.jobs, matches.note)


def edit(context: Context, fields: Fields, user: str) -> Outcome:
    letter = context.app.dead_letters.get(fields.required("id"))
    context.app.dead_letters.replay(
        letter.id,
        args=_edited(context, fields, letter, "args"),
        kwargs=_edited(context, fields, letter, "kwargs"),
        queue=None if fields.text("queue").strip() in ("", letter.queue) else fields.text("queue"),
        from_step=fields.text("from_step") or None,
    )
    return Outcome("Replayed the dead letter with your changes.", 1)


def _replay(context: Context, letters: list[JobRecord], note: str = "") -> Outcome:
    count = context.app.dead_letters.replay_letters(letters)
    left = len(letters) - count
    why = (
        f"Left {left:,} whose arguments or workflow were not kept, or that had just gone."
        if left
        else ""
    )
    return Outcome(sentences(f"Replayed {counted(count, 'dead letter')}.", why, note), count)


def _delete(context: Context, letters: list[JobRecord], note: str = "") -> Outcome:
    count = bury_with_logs(context.app.transport, [each.id for each in letters])
    return Outcome(sentences(f"Deleted {counted(count, 'dead letter')}.", note), count)


def _selected(context: Context, fields: Fields) -> list[JobRecord]:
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
    return [letter for letter in letters if error in ("", error_kind(letter))]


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
