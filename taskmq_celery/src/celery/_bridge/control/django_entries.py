"""Read django-celery-beat's rows for the dashboard, without changing them."""

from __future__ import annotations

import datetime
import sys
from typing import Any, NamedTuple

from kombu.utils.json import loads

from taskmq.errors import ConfigError
from taskmq.frontend.schedules import ExternalSchedule

from .next_runs import next_run_after

__all__ = ["entry_named", "listed"]

OPTIONS = ("queue", "exchange", "routing_key", "priority")


class Entry(NamedTuple):
    task: str
    args: list[Any]
    kwargs: dict[str, Any]
    options: dict[str, Any]


def listed() -> list[ExternalSchedule]:
    """Raises `TransportUnavailable`."""
    return [_described(row) for row in _rows()]


def entry_named(name: str) -> Entry | None:
    """The call of a row. Raises `ConfigError` and `TransportUnavailable`."""
    for row in _rows(name=name):
        try:
            args, kwargs = loads(row.args or "[]"), loads(row.kwargs or "{}")
            headers = {**loads(row.headers or "{}"), "periodic_task_name": row.name}
        except (ValueError, TypeError) as error:
            raise ConfigError(f"periodic task {name!r} has invalid JSON: {error}") from None
        given = {option: vars(row)[option] for option in OPTIONS}
        options = {option: value for option, value in given.items() if value not in (None, "")}
        return Entry(row.task, args, kwargs, {**options, "headers": headers})
    return None


def _rows(**wanted: str) -> list[Any]:
    if "django_celery_beat.models" not in sys.modules:
        return []
    from taskmq.frontend.django_beat import installed_rows

    return installed_rows(**wanted)


def _described(row: Any) -> ExternalSchedule:
    from taskmq.frontend.django_beat import IN_ADMIN

    state, detail, due = "beat" if row.enabled else "inactive", IN_ADMIN, None
    last = row.last_run_at and _aware(row.last_run_at)
    try:
        due = _next_run(row, last) if row.enabled else None
    except Exception as error:  # each kind of rule has its own errors
        state, detail = "broken", f"Its schedule cannot be read: {error}"
    rule = str(row.interval or row.crontab or row.solar or row.clocked or "")
    ran_at = last.timestamp() if last and row.total_run_count else None
    return ExternalSchedule(row.name, row.task, rule, due, ran_at, state, detail)


def _next_run(row: Any, last: datetime.datetime | None) -> float | None:
    if row.clocked:
        return _aware(row.clocked.clocked_time).timestamp()
    start = _aware(row.start_time) if row.start_time else None
    if row.interval and last is None:  # it counts from a time that only beat knows
        return None if start is None else start.timestamp()
    return next_run_after(row.schedule, max(filter(None, (last, start)), default=None))


def _aware(moment: datetime.datetime) -> datetime.datetime:
    return moment.replace(tzinfo=moment.tzinfo or datetime.timezone.utc)
