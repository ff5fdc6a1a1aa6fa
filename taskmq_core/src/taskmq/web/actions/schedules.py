"""Pause, resume and run a schedule."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from taskmq.errors import ConfigError, UnknownSchedule
from taskmq.scheduler import Schedules
from taskmq.web.context import Context, Fields

from .outcome import Outcome, changed

__all__ = ["pause", "resume", "run"]


def pause(context: Context, fields: Fields, user: str) -> Outcome:
    with _stored_schedule(context, fields) as name:
        return changed(Schedules(context.app).pause(name, by=user), f"Schedule {name}", "paused")


def resume(context: Context, fields: Fields, user: str) -> Outcome:
    with _stored_schedule(context, fields) as name:
        return changed(Schedules(context.app).resume(name), f"Schedule {name}", "active")


def run(context: Context, fields: Fields, user: str) -> Outcome:
    name = fields.required("name")
    return Outcome(f"Enqueued a run of {name}.", 1, _run(context, name))


def _run(context: Context, name: str) -> str:
    try:
        return Schedules(context.app).run(name)
    except UnknownSchedule:
        for external in context.app._runtime.external_schedules():
            with suppress(UnknownSchedule):
                return external.run(name)
            for real_name, shown in context.data.schedules(external).items():
                if shown.name == name:
                    return external.run(real_name)
        raise


@contextmanager
def _stored_schedule(context: Context, fields: Fields) -> Iterator[str]:
    """Yields the name. If another scheduler has that schedule, the error says so."""
    name = fields.required("name")
    try:
        yield name
    except UnknownSchedule:
        listed = (x for source in context.app._runtime.external_schedules() for x in source.all())
        if any(each.name == name for each in listed):
            raise ConfigError(
                f"schedule {name!r} is not in the store: change it in beat_schedule or in "
                "Django's admin"
            ) from None
        raise
