"""``taskmq jobs``: list and filter jobs, as the dashboard's Jobs page does."""

from __future__ import annotations

import argparse
import sys
from typing import Any

from msgspec.structs import replace

from taskmq import App
from taskmq.admin.diagnosis import format_duration
from taskmq.admin.job_rows import ArgumentFilter, JobRows, add_worker_reports
from taskmq.admin.jobs import SearchPage, is_task_name, listed_jobs, look_up, search_pages
from taskmq.admin.masking.redaction import load_hook
from taskmq.admin.operator_ports import backend_record_of
from taskmq.base.units import parse_past_instant, zone_of
from taskmq.records import JobRecord
from taskmq.states import JobState
from taskmq.steps.methods import STEP_TASKS
from taskmq.transport import keeps_jobs
from taskmq.transport.scans import JobScan, queue_status_of

from .app_loading import open_store
from .exits import Exit
from .output import Printer
from .values import shorten

__all__ = ["jobs"]

PAGE = 200
COLUMNS = ("ID", "TASK", "STATE", "QUEUE", "ATTEMPT", "ENQUEUED", "ARGUMENTS", "ERROR")
WITHOUT_STORE = (
    "This broker has no job store, so only dead letters are listed. "
    "`taskmq web` lists the other tasks from their events."
)


def jobs(arguments: argparse.Namespace) -> int:
    """One line for each matching job, newest first."""
    app = open_store(arguments)
    rows, now = JobRows(app._runtime, load_hook(app.config)), app._runtime.clock.now()
    if arguments.id:
        ports = app._runtime.operator_ports
        found = look_up(app.transport, arguments.id) or backend_record_of(ports, arguments.id)
        page = SearchPage([] if found is None else [found])
    else:
        page = _search(app, rows, _scan_of(app, arguments, now), arguments)
    shown = page.jobs[: arguments.limit]
    listed = [rows.row(job) for job in shown]
    add_worker_reports(app.transport, shown, listed, now)
    printer = Printer(timezone=app.config.timezone)
    if arguments.json:
        printer.json(listed)
        return Exit.OK
    now = app._runtime.clock.now()  # a message without a send time is due once it is read
    printer.table(COLUMNS, [_line(job, row, now) for job, row in zip(shown, listed, strict=True)])
    if len(page.jobs) > len(shown):
        order = "newest" if page.newest_first else "oldest"
        printer.line(f"  (the {order} {len(shown):,}; --limit shows more)")
    if note := page.note if keeps_jobs(app.transport) else WITHOUT_STORE:
        printer.line(f"  {note}")
    return Exit.OK


def _scan_of(app: App, arguments: argparse.Namespace, now: float) -> JobScan:
    task, zone = arguments.task or None, zone_of(app.config.timezone)
    is_name = task is not None and (
        app.tasks.find(task) is not None or is_task_name(app.transport, task)
    )
    wanted = JobScan(
        queue=arguments.queue or None,
        task=task if is_name else None,
        task_part=None if is_name else task,
        since=parse_past_instant("--since", arguments.since, now, zone),
        until=parse_past_instant("--until", arguments.until, now, zone),
        limit=min(arguments.limit + 1, PAGE),
    ).in_state(arguments.state, now)
    if keeps_jobs(app.transport) or wanted.states:
        return wanted
    return replace(wanted, state=JobState.FAILED)


def _search(app: App, rows: JobRows, wanted: JobScan, arguments: argparse.Namespace) -> SearchPage:
    """Search until there is one match more than the limit, or the store has no more jobs."""
    accept = ArgumentFilter(rows, arguments.argument) if arguments.argument else None
    found: dict[str, JobRecord] = {}  # a page may repeat a job that has moved
    note = ""
    for page in search_pages(app.transport, wanted, accept):
        found |= {job.id: job for job in listed_jobs(page.jobs, wanted, STEP_TASKS)}
        note = note or page.note
        if len(found) > arguments.limit:
            break
    if accept and accept.warning:
        sys.stderr.write(f"taskmq: warning: {accept.warning}\n")
    return SearchPage(list(found.values()), newest_first=page.newest_first, note=note)


def _line(job: JobRecord, row: dict[str, Any], now: float) -> tuple[object, ...]:
    status, at = queue_status_of(job, now) or row["status"], row["enqueued_at"]
    return (
        shorten(job.id),
        shorten(job.task, 60),
        f"{job.state}, {status}" if status else job.state,
        shorten(job.queue, 40),
        job.attempt,
        "unknown" if at is None else f"{format_duration(max(0.0, now - at))} ago",
        shorten(row["arguments"], 60),
        shorten(f"{row['error']}: {row['message']}".removesuffix(": "), 60),
    )
