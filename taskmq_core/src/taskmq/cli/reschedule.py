"""``taskmq reschedule``: move a job that has not started to another time."""

from __future__ import annotations

import argparse

from taskmq.admin.jobs import why_not_moved
from taskmq.jobs.options import instant

from .app_loading import open_store
from .exits import CommandFailed, Exit
from .output import Printer
from .values import parse_instant

__all__ = ["reschedule"]


def reschedule(arguments: argparse.Namespace) -> int:
    """Print the new time, or fail with the reason why the job stays."""
    eta = parse_instant("--eta", arguments.eta) or 0.0
    app = open_store(arguments)
    job, now = app.result(arguments.job), app._runtime.clock.now()
    due_at = max(now, instant("--eta", eta, now))
    if not job.reschedule(eta):
        reason = why_not_moved(job.id, job.record, due_at)
        raise CommandFailed(f"job {job.id} {reason}; nothing was changed")
    printer = Printer(timezone=app.config.timezone)
    printer.line(f"{job.id} is due at {printer.instant(due_at)}")
    return Exit.OK
