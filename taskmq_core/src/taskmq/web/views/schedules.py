"""The schedule page."""

from __future__ import annotations

from typing import Any

from taskmq.admin.schedules import ExternalSchedule
from taskmq.scheduler import Run, ScheduleInfo, Schedules
from taskmq.web.context import Context, Fields

__all__ = ["schedules"]

UPCOMING = 3
NOT_STORED = {
    "state": "not stored",
    "detail": "It is in the code, but will not run until taskmq worker or taskmq beat starts.",
}


def schedules(context: Context, fields: Fields) -> dict[str, Any]:
    own = Schedules(context.app)
    rows = [_stored(context, info) for info in own.all()]
    unstored = (_stored(context, info) for info in own.unstored())
    rows += [row if row["state"] == "disabled" else row | NOT_STORED for row in unstored]
    for external in context.app._runtime.external_schedules():
        manual = context.manual_runs.read(context.app.transport)
        rows += [
            _external(x, manual.get(x.name)) for x in context.data.schedules(external).values()
        ]
    return {"schedules": rows}


def _stored(context: Context, info: ScheduleInfo) -> dict[str, Any]:
    entry, instant, upcoming = info.entry, info.next_run, list[float]()
    while entry is not None and instant is not None and len(upcoming) < UPCOMING:
        upcoming.append(instant.timestamp())
        instant = entry.schedule.after_run_at(instant).next_after(instant)
    last = info.journal.runs[-1] if info.journal is not None and info.journal.runs else None
    state, detail = _state(context, info)
    return {
        "name": info.name,
        "task": "" if entry is None else entry.schedule.task,
        "rule": "" if entry is None else str(entry.schedule.rule),
        "state": state,
        "detail": detail,
        "external": False,
        "next_runs": upcoming,
        "last_run_at": None if last is None else last.due,
        "last_job": None if last is None else last.job_id,
    }


def _state(context: Context, info: ScheduleInfo) -> tuple[str, str]:
    if info.entry is None or info.broken:
        return "broken", info.broken
    if info.entry.disabled:
        return "disabled", context.data.schedule_error(info.entry.schedule, info.entry.disabled)
    if info.entry.paused_at is not None:
        return "paused", f"by {info.entry.paused_by}"
    if info.overdue is not None:
        return "overdue", "Is a scheduler running? Start taskmq worker or taskmq beat."
    return ("active" if info.next_run else "finished"), ""


def _external(schedule: ExternalSchedule, manual: Run | None) -> dict[str, Any]:
    if manual is not None and manual.due < (schedule.last_run_at or 0.0):
        manual = None
    return {
        "name": schedule.name,
        "task": schedule.task,
        "rule": schedule.rule,
        "state": schedule.state,
        "detail": schedule.detail,
        "external": True,
        "next_runs": [] if schedule.next_run_at is None else [schedule.next_run_at],
        "last_run_at": schedule.last_run_at if manual is None else manual.due,
        "last_job": None if manual is None else manual.job_id,
    }
