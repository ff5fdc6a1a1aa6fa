"""``taskmq spool list``, ``flush`` and ``discard``."""

from __future__ import annotations

import argparse
from dataclasses import replace
from typing import TYPE_CHECKING

from taskmq import App, ConfigError
from taskmq.admin.masking.redaction import Redaction, load_hook
from taskmq.base.text import counted
from taskmq.errors import TransportUnavailable

from .admin import confirm
from .app_loading import open_store
from .exits import Exit
from .output import Printer

if TYPE_CHECKING:
    from taskmq.client.spool import Forwarded, Refused, Spool

__all__ = ["discard_spooled", "flush_spool", "list_spooled", "report_forwarded", "show_backlog"]


def list_spooled(arguments: argparse.Namespace) -> int:
    """Count the waiting jobs, and list those that the store refused."""
    app = open_store(arguments)
    file = _spool(app).file
    return show_backlog(app, arguments, "path", str(file.path), file.waiting(), file.refused())


def show_backlog(
    app: App,
    arguments: argparse.Namespace,
    label: str,
    location: str,
    waiting: int,
    refused: list[Refused],
) -> int:
    """The ``list`` command of the spool and the outbox. ``label`` is the location's JSON key."""
    refused = _with_masked_reasons(app, refused)
    printer = Printer()
    if arguments.json:
        jobs = [{k: v for k, v in vars(each).items() if k != "envelope"} for each in refused]
        printer.json({label: location, "waiting": waiting, "refused": jobs})
        return Exit.OK
    printer.line(f"{location}: {counted(waiting, 'job')} to be stored")
    if refused:
        printer.line()
        printer.table(
            ("REFUSED JOB", "TASK", "QUEUE", "SUBMITTED AT", "REASON"),
            [
                (job.job_id, job.task, job.queue, printer.instant(job.spooled_at), job.reason)
                for job in refused
            ],
        )
    return Exit.OK


def _with_masked_reasons(app: App, refused: list[Refused]) -> list[Refused]:
    """The jobs of a batch share one reason, which may quote the key of any of them."""
    hook, masked = load_hook(app.config), dict[str, str]()
    for job in refused:
        redaction = Redaction.of_envelope(app._runtime, hook, job.task, job.envelope)
        masked[job.reason] = redaction.without_secrets(masked.get(job.reason, job.reason))
    return [replace(job, reason=masked[job.reason]) for job in refused]


def flush_spool(arguments: argparse.Namespace) -> int:
    """Store all waiting jobs. Exit code 1 if any remain."""
    spool = _spool(open_store(arguments))
    if arguments.refused:
        spool.file.reconsider()
    done = spool.flush()
    if done is None:
        raise TransportUnavailable(f"{spool.file.path}: another process is forwarding it")
    return report_forwarded(arguments, done)


def report_forwarded(arguments: argparse.Namespace, done: Forwarded) -> int:
    """Print the outcome of a ``flush`` command, and return its exit code."""
    printer = Printer()
    if arguments.json:
        printer.json(vars(done))
    else:
        printer.line(
            f"{counted(done.stored, 'job')} stored, {done.refused:,} refused, {done.waiting:,} left"
        )
    return Exit.FAILED if done.waiting or done.refused else Exit.OK


def discard_spooled(arguments: argparse.Namespace) -> int:
    """Delete jobs from the spool."""
    spool = _spool(open_store(arguments))
    count = counted(len(arguments.ids), "job")
    confirm(
        arguments, f"Delete {count} from {spool.file.path}?", "this deletes jobs that never ran"
    )
    Printer().line(f"{counted(spool.file.discard(arguments.ids), 'job')} deleted")
    return Exit.OK


def _spool(app: App) -> Spool:
    spool = app.spool
    if spool is None:
        raise ConfigError("no spool is configured: set spool, or TASKMQ_SPOOL")
    return spool
