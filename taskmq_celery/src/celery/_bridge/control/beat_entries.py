"""List and run ``beat_schedule`` and django-celery-beat's rows, for the dashboard."""

from __future__ import annotations

import datetime
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from kombu.exceptions import OperationalError

from taskmq.errors import TransportUnavailable, UnknownSchedule
from taskmq.frontend.schedules import ExternalSchedule
from taskmq_celery.wire.mode import mode_of

from . import django_entries
from .beat_state import LastRuns, Run
from .next_runs import next_run_after

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["BeatEntries"]

IN_SETTINGS = "Celery beat runs it. To pause it, edit beat_schedule."


class BeatEntries:
    """Implements `taskmq.admin.schedules.ExternalSchedules`."""

    def __init__(self, app: Celery) -> None:
        self._app = app

    def all(self) -> list[ExternalSchedule]:
        rows = django_entries.listed()
        names = {row.name for row in rows}  # beat copies each entry to a row, which then rules
        entries = [each for each in self._entries() if each.name not in names]
        runs: list[Run | None] = [None] * len(entries)
        # On a kombu broker the last runs are messages, and reading them hides them from a beat.
        if entries and mode_of(self._app).records_every_job:
            with _engine_errors():
                runs = LastRuns(self._app).read(*entries)
        described = map(self._described, entries, runs)
        return sorted([*rows, *described], key=lambda each: each.name)

    def run(self, name: str) -> str:
        entries = (each for each in self._entries() if each.name == name)
        entry = django_entries.entry_named(name) or next(entries, None)
        if entry is None:
            raise UnknownSchedule(f"beat_schedule has no entry {name!r}")
        signature = self._app.signature(entry.task, entry.args, entry.kwargs)
        with _engine_errors():
            return str(signature.apply_async(**entry.options).id)

    def _entries(self) -> list[Any]:
        self._app.finalize(auto=True)
        from celery.beat import ScheduleEntry

        return [
            ScheduleEntry(**{**fields, "name": name, "app": self._app})
            for name, fields in sorted(self._app.conf.beat_schedule.items())
        ]

    def _described(self, entry: Any, run: Run | None) -> ExternalSchedule:
        rule, next_run_at = entry.schedule, None
        # An interval counts from its last run, so without one its next run is unknown.
        if run is not None or not hasattr(rule, "run_every"):
            last = (
                None if run is None else datetime.datetime.fromtimestamp(run.at, self._app.timezone)
            )
            next_run_at = next_run_after(rule, last)
        text = repr(rule).strip("<>")
        last_run_at = run.at if run and run.count else None
        return ExternalSchedule(
            entry.name, entry.task, text, next_run_at, last_run_at, "beat", IN_SETTINGS
        )


@contextmanager
def _engine_errors() -> Iterator[None]:
    try:
        yield
    except OperationalError as error:
        raise TransportUnavailable(str(error)) from error
