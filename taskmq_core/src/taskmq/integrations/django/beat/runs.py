"""When a `PeriodicTask` is due, and the call that it submits."""

from __future__ import annotations

import datetime
from typing import Any

from django.conf import settings

from taskmq import App, ConfigError
from taskmq.admin.schedules import ExternalSchedule
from taskmq.call import Call
from taskmq.compat import ConvertedApp
from taskmq.integrations.django.schedule_rows import IN_ADMIN
from taskmq.schedule import Cron, Schedule
from taskmq.scheduler import SCHEDULE

from .models import NO_SOLAR, PeriodicTask

__all__ = [
    "call_of",
    "described",
    "in_utc",
    "last_run",
    "next_run",
    "run_fields",
    "schedule_in_code",
]

MAX_PRIORITY = 9
NAIVE_TIME_ERROR = datetime.timedelta(hours=2)
"""More than a daylight saving change can shift a naive time."""


def _is_tz_aware() -> bool:
    return bool(getattr(settings, "DJANGO_CELERY_BEAT_TZ_AWARE", True))


def in_utc(instant: datetime.datetime) -> datetime.datetime:
    """Without ``USE_TZ``, a row's times are naive. They are in the zone that Django gives the
    process, or in UTC if ``DJANGO_CELERY_BEAT_TZ_AWARE`` is false."""
    if instant.tzinfo is None and not _is_tz_aware():
        return instant.replace(tzinfo=datetime.timezone.utc)
    return instant.astimezone(datetime.timezone.utc)


def run_fields(now: datetime.datetime) -> dict[str, datetime.datetime]:
    """The fields that record a run at ``now`` (UTC), as django-celery-beat writes them."""
    if settings.USE_TZ:
        return {"last_run_at": now}
    local = now.astimezone().replace(tzinfo=None)
    if _is_tz_aware():
        return {"last_run_at": local}
    return {"last_run_at": now.replace(tzinfo=None), "date_changed": local}


def last_run(row: PeriodicTask) -> datetime.datetime:
    """When the row last ran, or else when it was last saved."""
    changed: datetime.datetime = row.date_changed.astimezone(datetime.timezone.utc)
    if row.last_run_at is None:
        return changed
    ran = in_utc(row.last_run_at)
    # A run in UTC is saved together with date_changed. taskmq 0.2 wrote local time, alone.
    return (
        ran
        if ran <= changed + NAIVE_TIME_ERROR
        else row.last_run_at.astimezone(datetime.timezone.utc)
    )


def schedule_in_code(app: App, row: PeriodicTask) -> Schedule | None:
    """The schedule that django-celery-beat copied to this row. Raises `ConfigError`.

    Celery names a schedule without a name after its call, such as ``shop.report('daily')``.
    """
    found = next((each for each in app.schedules if each.name == row.name), None)
    if found is not None or not row.name.startswith(f"{row.task}("):
        return found
    call = (row.task, row.decoded("args"), row.decoded("kwargs"))
    return next((s for s in app.schedules if (s.task, list(s.args), s.kwargs) == call), None)


def next_run(row: PeriodicTask, app: App) -> datetime.datetime | None:
    """The first due time after the row's last run, which may be in the past. Raises
    `ConfigError`."""
    previous = last_run(row)
    start = in_utc(row.start_time) if row.start_time else None
    if row.last_run_at and start and start <= previous:
        start = None
    if row.interval:
        duration: datetime.timedelta = row.interval.duration()
        return start or previous + duration
    if row.crontab:
        rule: Cron = row.crontab.rule()
        if not _is_tz_aware():
            rule = Cron(rule.expression, app.config.timezone)
        return rule.next_after(start - start.resolution if start else previous)
    if row.clocked:
        instant: datetime.datetime = row.clocked.clocked_time
        if instant.tzinfo is None and isinstance(app, ConvertedApp):
            # django-celery-beat reads it as UTC.
            instant = instant.replace(tzinfo=datetime.timezone.utc)
        instant = in_utc(instant)
        return max(instant, start or instant)
    raise ConfigError(NO_SOLAR if row.solar else "it has no interval, crontab or clock time")


def call_of(app: App, row: PeriodicTask) -> Call[Any]:
    """The call for one run. Its task may belong to another program. Raises `ConfigError`."""
    if row.exchange and row.routing_key and not row.queue:
        raise ConfigError("taskmq has no exchanges; set its queue")
    args, kwargs = row.decoded("args"), row.decoded("kwargs")
    foreign = app._runtime.front_end.foreign_task(row.task)
    call = foreign.call(*args, **kwargs) if foreign else app.call(row.task, *args, **kwargs)
    try:
        call.task._taskmq_spec.check(tuple(args), kwargs)
    except TypeError as error:
        raise ConfigError(f"the arguments do not fit: {error}") from None
    priority = row.priority
    if priority is not None:
        sign = 1 if app.config.transport.startswith(("amqp", "pyamqp")) else -1
        priority = sign * min(priority, MAX_PRIORITY)
    return call.options(
        queue=row.queue or None,
        priority=priority,
        expires=in_utc(row.expires) if row.expires else row.expire_seconds or None,
        headers={**row.decoded("headers"), SCHEDULE: row.name, "periodic_task_name": row.name},
    )


def described(app: App, row: PeriodicTask) -> ExternalSchedule | None:
    """A row for the dashboard; ``None`` if it only mirrors a schedule in code."""
    state, detail, due = "active" if row.enabled else "inactive", IN_ADMIN, None
    try:
        if schedule_in_code(app, row):
            return None
        if row.enabled:
            call_of(app, row)
            due = next_run(row, app)
    except ConfigError as error:
        state, detail = "broken", str(error)
    ran_at = last_run(row).timestamp() if row.last_run_at else None
    rule = str(row.scheduler or "")
    due_at = None if due is None else due.timestamp()
    return ExternalSchedule(row.name, row.task, rule, due_at, ran_at, state, detail)
