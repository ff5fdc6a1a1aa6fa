"""Pause, resume and run a schedule."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from taskmq.errors import ConfigError, TransportError, UnknownSchedule
from taskmq.scheduler import Run, Schedules
from taskmq.web.context import Context, Fields
from taskmq.web.views.schedules import schedules

from .outcome import Outcome, changed

__all__ = ["pause", "resume", "run"]


def pause(context: Context, fields: Fields, user: str) -> Outcome:
    with _stored_schedule(context, fields) as name:
        return changed(Schedules(context.app).pause(name, by=user), f"Schedule {name}", "paused")


def resume(context: Context, fields: Fields, user: str) -> Outcome:
    with _stored_schedule(context, fields) as name:
        return changed(Schedules(context.app).resume(name), f"Schedule {name}", "active")


def run(context: Context, fields: Fields, user: str) -> Outcome:
    """``seen`` is the id of the last run that the page showed, or ``none``."""
    name, seen = fields.required("name"), fields.text("seen")
    rows = schedules(context, fields)["schedules"] if seen else []
    if any(row["name"] == name and row["last_job"] not in (seen, None) for row in rows):
        return Outcome(f"Nothing was changed: {name} has run since the page was loaded.", 0)
    return Outcome(f"Enqueued a run of {name}.", 1, _run(context, name))


def _run(context: Context, name: str) -> str:
    app = context.app
    try:
        return Schedules(app).run(name)
    except UnknownSchedule:
        sources = [(x, context.data.schedules(x)) for x in app._runtime.external_schedules()]
        names = {shown.name for _, listed in sources for shown in listed.values()}
        for external, listed in sources:
            for real_name, shown in listed.items():
                if name in (real_name, shown.name):
                    done = Run(app._runtime.clock.now(), external.run(real_name))
                    with suppress(TransportError):  # the job has been sent
                        context.manual_runs.note(app.transport, shown.name, done, names)
                    return done.job_id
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
