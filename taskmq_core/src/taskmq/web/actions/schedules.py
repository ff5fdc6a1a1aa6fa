"""Pause, resume and run a schedule."""

from __future__ import annotations

from contextlib import suppress

from taskmq.admin.schedules import external_schedules
from taskmq.errors import UnknownSchedule
from taskmq.scheduler import Schedules
from taskmq.web.context import Context, Fields

from .outcome import Outcome, changed

__all__ = ["pause", "resume", "run"]


def pause(context: Context, fields: Fields, user: str) -> Outcome:
    name = fields.required("name")
    return changed(Schedules(context.app).pause(name, by=user), f"Schedule {name}", "paused")


def resume(context: Context, fields: Fields, user: str) -> Outcome:
    name = fields.required("name")
    return changed(Schedules(context.app).resume(name), f"Schedule {name}", "active")


def run(context: Context, fields: Fields, user: str) -> Outcome:
    name = fields.required("name")
    return Outcome(f"Enqueued a run of {name}.", 1, _run(context, name))


def _run(context: Context, name: str) -> str:
    try:
        return Schedules(context.app).run(name)
    except UnknownSchedule:
        for external in external_schedules(context.app):
            with suppress(UnknownSchedule):
                return external.run(name)
            for real_name, shown in context.data.schedules(external).items():
                if shown.name == name:
                    return external.run(real_name)
        raise
