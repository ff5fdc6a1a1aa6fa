"""``taskmq reschedule``: move a job that has not started to another time."""

from __future__ import annotations

import argparse

from taskmq.admin.jobs import typed_due_time, why_not_moved
from taskmq.base.units import zone_of

from .app_loading import open_store
from .exits import CommandFailed, Exit
from .output import Printer
from .values import parse_instant

__all__ = ["reschedule"]


def reschedule(arguments: argparse.Namespace) -> int:
    """Print the new time, or fail with the reason why the job stays."""
    app = open_store(arguments)
    eta = parse_instant("--eta", arguments.eta, zone_of(app.config.timezone)) or 0.0
    job, now = app.result(arguments.job), app._runtime.clock.now()
    due_at = typed_due_time("--eta", eta, now)
    if not job.reschedule(eta):
        reason = why_not_moved(job.id, job.record, due_at)
        raise CommandFailed(f"job {job.id} {reason}; nothing was changed")
    printer = Printer(timezone=app.config.timezone)
    printer.line(f"{job.id} is due at {printer.instant(due_at)}")
    return Exit.OK
