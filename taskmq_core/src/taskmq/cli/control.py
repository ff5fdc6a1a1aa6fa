"""``taskmq pause``, ``resume``, ``revoke`` and ``revoked``."""

from __future__ import annotations

import argparse
import sys

from msgspec.structs import replace

from taskmq import ConfigError
from taskmq.admin.bulk import by_task, effect_of_ending
from taskmq.admin.control import OPEN, revoke_handles, revoke_in_pages, whoami
from taskmq.admin.diagnosis import format_duration
from taskmq.admin.queue_names import known_queues
from taskmq.base.text import counted
from taskmq.base.validation import nearest
from taskmq.transport.job_states import WITHOUT_VALUES, all_pages

from .admin import confirm
from .app_loading import open_store
from .exits import CommandFailed, Exit
from .job import as_document, redaction_of
from .names import refuse_mistyped
from .output import Printer

__all__ = ["pause", "resume", "revoke", "revoked"]


def pause(arguments: argparse.Namespace) -> int:
    """Stop workers from reserving jobs from a queue."""
    app = open_store(arguments)
    queue: str = arguments.queue
    queues = known_queues(app.transport, app.queues())
    if app.pause(queue, reason=arguments.reason):
        Printer().line(f"queue {queue!r} is paused; to resume: taskmq resume {queue}")
        _warn_if_unknown(queue, queues)
        return Exit.OK
    for known in app.paused():
        if known.queue == queue:
            ago = format_duration(app._runtime.clock.now() - known.paused_at)
            Printer().line(f"queue {queue!r} was paused by {known.by} {ago} ago")
    return Exit.OK


def _warn_if_unknown(queue: str, known: set[str]) -> None:
    """Warn if nothing uses the queue name, which is probably a typo."""
    if queue not in known:
        hint = nearest(queue, sorted(known))
        sys.stderr.write(f"taskmq: warning: no job, worker or task names that queue yet{hint}\n")


def resume(arguments: argparse.Namespace) -> int:
    """Resume a paused queue."""
    app = open_store(arguments)
    if not app.resume(arguments.queue):
        names = ", ".join(each.queue for each in app.paused()) or "none"
        text = f"queue {arguments.queue!r} is not paused (paused queues: {names})"
        raise CommandFailed(text)
    Printer().line(f"queue {arguments.queue!r} is resumed")
    return Exit.OK


def revoke(arguments: argparse.Namespace) -> int:
    """Revoke the named jobs, or all jobs that match the filters."""
    wanted = {name: getattr(arguments, name) for name in ("task", "queue", "key", "workflow")}
    given = {name: value for name, value in wanted.items() if value is not None}
    if bool(arguments.jobs) == bool(given):
        raise ConfigError("name the jobs, or pass --task, --queue, --key or --workflow")
    app, printer = open_store(arguments), Printer()
    terminate: bool = arguments.terminate
    store, ports, by = app._runtime.job_store, app._runtime.operator_ports, whoami()
    if arguments.jobs:
        answers = revoke_handles(store, arguments.jobs, terminate=terminate, by=by, ports=ports)
        for job_id, done in zip(arguments.jobs, answers, strict=True):
            printer.line(f"{job_id} {'revoked' if done else 'is finished or unknown'}")
        return Exit.OK if all(answers) else Exit.FAILED
    selection = ", ".join(f"{name} {value!r}" for name, value in given.items())
    risk = "revoking jobs cannot be undone"
    if not store.find(replace(WITHOUT_VALUES, states=OPEN, limit=1, **given)):
        refuse_mistyped(app, arguments.task, arguments.queue)
    if arguments.yes:
        count = app.revoke(**given, terminate=terminate)
    else:  # only the jobs that the question has counted
        jobs = list(all_pages(store, replace(WITHOUT_VALUES, states=OPEN, **given)))
        ids = [job.id for job in jobs]
        question = f"Revoke {counted(len(ids), 'unfinished job')} of {selection}?"
        confirm(arguments, question, risk, [by_task(jobs), effect_of_ending(store, ids)])
        count = len(revoke_in_pages(store, ids[::-1], terminate=terminate, by=by, ports=ports))
    printer.line(f"{counted(count, 'job')} revoked")
    return Exit.OK


def revoked(arguments: argparse.Namespace) -> int:
    """List revoked jobs, with who revoked them and when."""
    app = open_store(arguments)
    printer, now = Printer(timezone=app.config.timezone), app._runtime.clock.now()
    wanted = {name: getattr(arguments, name) for name in ("task", "queue", "key", "workflow")}
    limit: int = arguments.limit
    jobs = app.revoked(**wanted, limit=limit + 1)
    if arguments.json:
        printer.json([as_document(redaction_of(app, job).record()) for job in jobs[:limit]])
        return Exit.OK
    rows = [
        (
            job.id,
            job.task,
            job.queue,
            job.state,
            job.revoked_by or "",
            "" if job.revoked_at is None else f"{format_duration(now - job.revoked_at)} ago",
        )
        for job in jobs[:limit]
    ]
    printer.table(("ID", "TASK", "QUEUE", "STATE", "BY", "WHEN"), rows)
    if len(jobs) > limit:
        printer.line(f"  (the first {limit}; --limit shows more)")
    return Exit.OK
