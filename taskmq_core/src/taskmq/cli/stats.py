"""``taskmq stats``: the stored history by task, and its errors."""

from __future__ import annotations

import argparse

from taskmq import ConfigError
from taskmq.admin.history.report import Report, Window, report_of
from taskmq.base.units import format_measured
from taskmq.transport import keeps_jobs

from .app_loading import open_store
from .exits import Exit
from .output import Printer
from .values import shorten

__all__ = ["stats"]

COLUMNS = ("ATTEMPTS", "PER MIN", "FAILED", "RETRIED", "FAILING", "P50", "P95", "TOTAL", "WAIT P95")
MAX_ERRORS = 20


def stats(arguments: argparse.Namespace) -> int:
    """Print the figures of the dashboard's Tasks page."""
    app = open_store(arguments)
    if not keeps_jobs(app.transport):
        raise ConfigError(
            "this broker has no job store, so workers keep no history. Add one with "
            "?state=redis://... in the broker's URL, or watch Celery's events with `taskmq web`"
        )
    window = Window.of(arguments.range, app._runtime.clock.now())
    report = report_of(
        app.transport, window, task=arguments.task, queue=arguments.queue, sort=arguments.sort
    )
    printer = Printer(timezone=app.config.timezone)
    if arguments.json:
        printer.json({"start": window.start, "end": window.end, **vars(report)})
    else:
        printer.heading(f"Tasks since {printer.instant(window.start)}")
        _print(report, printer)
    return Exit.OK


def _print(report: Report, printer: Printer) -> None:
    rows = [
        (
            shorten(each.task, 60),
            each.attempts,
            f"{each.rate:.2f}",
            each.failed,
            each.retried,
            f"{each.failure_share:.1%}",
            *map(format_measured, (each.p50, each.p95, each.total_time, each.wait_p95)),
        )
        for each in report.tasks
    ]
    printer.table(("TASK", *COLUMNS), rows)
    if not rows:
        printer.line("  Workers write the history at each heartbeat, unless history is off.")
        printer.line("  Real Celery workers write none: `taskmq web` counts their events.")
    if report.errors:
        errors = [
            (
                each.task,
                each.error,
                each.count,
                *map(printer.instant, (each.first_at, each.last_at)),
            )
            for each in report.errors[:MAX_ERRORS]
        ]
        printer.line()
        printer.heading("Errors")
        printer.table(("TASK", "ERROR", "ATTEMPTS", "FIRST SEEN", "LAST SEEN"), errors)
        if len(report.errors) > MAX_ERRORS:
            printer.line(f"  and {len(report.errors) - MAX_ERRORS:,} more; see --json")
