"""The schedule page."""

from __future__ import annotations

from typing import Any

from taskmq.admin.schedules import ExternalSchedule
from taskmq.scheduler import ScheduleInfo, Schedules
from taskmq.web.context import Context, Fields

__all__ = ["schedules"]

UPCOMING = 3


def schedules(context: Context, fields: Fields) -> dict[str, Any]:
    rows = [_stored(context, info) for info in Schedules(context.app).all()]
    for external in context.app._runtime.external_schedules():
        rows += map(_external, context.data.schedules(external).values())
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


def _external(schedule: ExternalSchedule) -> dict[str, Any]:
    return {
        "name": schedule.name,
        "task": schedule.task,
        "rule": schedule.rule,
        "state": schedule.state,
        "detail": schedule.detail,
        "external": True,
        "next_runs": [] if schedule.next_run_at is None else [schedule.next_run_at],
        "last_run_at": schedule.last_run_at,
        "last_job": None,
    }
