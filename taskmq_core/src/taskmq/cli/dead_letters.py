"""Commands about dead letters: ``dlq list``, ``show``, ``replay``, ``purge``."""

from __future__ import annotations

import argparse
from typing import Any

from taskmq import App, ConfigError
from taskmq.admin.bulk import by_task, effect_of_deleting
from taskmq.admin.dead_letters import bury_with_logs
from taskmq.admin.diagnosis import format_duration
from taskmq.admin.step_display import shown_steps
from taskmq.admin.steps import steps_of
from taskmq.base.text import counted
from taskmq.codec import Payload
from taskmq.codec.exact_numbers import dump_exact
from taskmq.jobs.envelope import load
from taskmq.records import JobRecord

from .admin import confirm
from .app_loading import open_store
from .exits import CommandFailed, Exit
from .job import as_document, redaction_of, show_facts, show_history
from .names import refuse_mistyped
from .output import Printer
from .steps import show_steps
from .values import parse_json, shorten

__all__ = ["list_letters", "purge_letters", "replay", "show"]


def list_letters(arguments: argparse.Namespace) -> int:
    """One line for each dead letter, oldest first."""
    app = open_store(arguments)
    printer, limit = Printer(timezone=app.config.timezone), arguments.limit
    box = app.dead_letters
    stored = box.list(queue=arguments.queue, task=arguments.task, limit=limit + 1)
    letters = [redaction_of(app, letter).record() for letter in stored]
    if arguments.json:
        printer.json([as_document(letter) for letter in letters[:limit]])
        return Exit.OK
    now = app._runtime.clock.now()
    rows = [_row(letter, now) for letter in letters[:limit]]
    printer.table(("ID", "TASK", "QUEUE", "REASON", "DIED", "ERROR"), rows)
    if len(letters) > limit:
        printer.line(f"  (the first {limit}; --limit shows more)")
    return Exit.OK


def _row(letter: JobRecord, now: float) -> tuple[str, ...]:
    error = ""
    if letter.failure is not None:
        error = f"{letter.failure.type}: {letter.failure.message}".removesuffix(": ")
    died = "" if letter.finished_at is None else f"{format_duration(now - letter.finished_at)} ago"
    return (
        letter.id,
        letter.task,
        letter.queue,
        letter.dead_reason or "",
        died,
        shorten(error, 60),
    )


def show(arguments: argparse.Namespace) -> int:
    """One dead letter with payload, history and traceback."""
    app = open_store(arguments)
    letter = app.dead_letters.get(arguments.job)
    printer = Printer(timezone=app.config.timezone)
    redaction = redaction_of(app, letter)
    shown = redaction.record()
    recorded = steps_of(app.transport, letter.id, app._runtime.clock.now())
    steps = shown_steps(letter, recorded, redaction, arguments.steps)
    if arguments.json:
        printer.json({**as_document(shown), "steps": steps})
        return Exit.OK
    show_facts(letter, printer, app)
    show_steps(steps, printer)
    show_history(shown, printer)
    return Exit.OK


def replay(arguments: argparse.Namespace) -> int:
    """Replay the named dead letters, optionally with new arguments, or all that match."""
    edits = (arguments.args, arguments.kwargs)
    if arguments.all == bool(arguments.jobs):
        raise ConfigError("name the dead letters to replay, or pass --all")
    if arguments.all and any(edits):
        raise ConfigError("--args and --kwargs change one dead letter: name it")
    if arguments.from_step is not None and len(arguments.jobs) != 1:
        raise ConfigError("--from-step applies to one dead letter: name exactly one")
    if arguments.task and not arguments.all:
        raise ConfigError("--task requires --all")
    app, printer = open_store(arguments), Printer()
    if arguments.all:
        count = app.dead_letters.replay_all(queue=arguments.queue, task=arguments.task)
        if not count:
            refuse_mistyped(app, arguments.task, arguments.queue)
        printer.line(f"{counted(count, 'job')} queued again")
        return Exit.OK
    if len(arguments.jobs) > 1 and any(edits):
        raise ConfigError("--args and --kwargs change one dead letter: name only one")
    args = parse_json("--args", arguments.args, list)
    kwargs = parse_json("--kwargs", arguments.kwargs, dict)
    if any(edits):
        letter = app.dead_letters._editable(arguments.jobs[0])
        args = _unmasked(app, letter, "args", args)
        kwargs = _unmasked(app, letter, "kwargs", kwargs)
    for job_id in arguments.jobs:
        app.dead_letters.replay(
            job_id, args=args, kwargs=kwargs, queue=arguments.queue, from_step=arguments.from_step
        )
        printer.line(f"{job_id} queued again")
    return Exit.OK


def _unmasked(app: App, letter: JobRecord, field: str, edited: Any) -> Any:
    """Arguments that were copied from ``dlq show`` keep their stored secrets."""
    restored = None if edited is None else redaction_of(app, letter).unmasked(field, edited)
    if restored == edited:
        return edited
    codec = app._runtime.fetch(load(letter.envelope)).codec  # it restores tagged values
    return app.codecs.exact.decode(Payload(codec, dump_exact(restored).encode()))


def purge_letters(arguments: argparse.Namespace) -> int:
    """Delete dead letters permanently."""
    if not (arguments.all or arguments.queue or arguments.task):
        raise ConfigError("no dead letters selected: pass --queue, --task or --all")
    if arguments.all and (arguments.queue or arguments.task):
        raise CommandFailed("--all takes no --queue or --task", Exit.USAGE)
    app = open_store(arguments)
    letters = list(app.dead_letters.list(queue=arguments.queue, task=arguments.task))
    if not letters:
        refuse_mistyped(app, arguments.task, arguments.queue)
    facts = [by_task(letters), effect_of_deleting(app.transport, letters, app._runtime.clock.now())]
    confirm(arguments, _question(arguments, len(letters)), facts=facts)
    count = bury_with_logs(app._runtime.job_store, [letter.id for letter in letters])
    Printer().line(f"{counted(count, 'dead letter')} deleted")
    return Exit.OK


def _question(arguments: argparse.Namespace, count: int) -> str:
    of_queue = f" of queue {arguments.queue!r}" if arguments.queue else ""
    of_task = f" of task {arguments.task!r}" if arguments.task else ""
    return f"Delete {counted(count, 'dead letter')}{of_queue}{of_task}?"
