"""Enqueue the due runs of `PeriodicTask` rows."""

from __future__ import annotations

import datetime
import logging
import math
from contextlib import suppress

from django.db import Error, connections, reset_queries, router
from django.db.models import F, Q, Value
from django.db.models.functions import Concat

from taskmq import App
from taskmq.admin.schedules import ExternalSchedule
from taskmq.errors import IdempotencyConflict, QueueFull, TransportError, UnknownSchedule
from taskmq.integrations.django.schedule_rows import reading_rows
from taskmq.scheduler import DUE_AT, Schedules
from taskmq.scheduler.template import KEY_TTL

from .models import RULES, PeriodicTask
from .runs import call_of, described, in_utc, last_run, next_run, run_fields, schedule_in_code

__all__ = ["PeriodicTaskSource"]

logger = logging.getLogger("taskmq.scheduler")

POLL_INTERVAL = 2.0
"""The longest time in seconds until an edit takes effect."""
MAX_NAMED_ROWS = 500
"""Between two such reads, the due rows are read by their keys, if there are at most so many."""
CELERY_CLEANUP = "celery.backend_cleanup"
"""Celery adds a row for this task. Results expire without it."""
PAUSED_BY = "its disabled periodic task in Django"


class PeriodicTaskSource:
    """The rows hold all state. A run is enqueued before it is recorded, so a crash loses none, and
    its idempotency key comes from the unchanged row, so a repetition adds none."""

    name = "django-periodic-tasks"

    def __init__(self, app: App) -> None:
        self._app = app
        self._problems: dict[str, str] = {}
        self._inherited: set[str] = set()
        self._read_at = -math.inf
        self._upcoming: dict[int, float] = {}
        """The time of each row's next run, by its primary key."""

    def poll(self, now: float) -> float:
        reset_queries()  # With DEBUG, Django keeps their text.
        due = [pk for pk, at in self._upcoming.items() if at <= now]
        is_recent = self._read_at <= now < self._read_at + POLL_INTERVAL
        only = due if is_recent and 0 < len(due) <= MAX_NAMED_ROWS else None
        read_at, self._read_at = self._read_at, -math.inf  # after an error, all rows are read
        try:
            instant = datetime.datetime.fromtimestamp(now, datetime.timezone.utc)
            self._enqueue_due(instant, only)
        except Error:
            self.close()  # The next poll reconnects.
            raise
        self._read_at = now if only is None else read_at
        return (
            min([self._read_at + POLL_INTERVAL, *self._upcoming.values()])
            - self._app._runtime.clock.now()
        )

    def all(self) -> list[ExternalSchedule]:
        """See `taskmq.admin.schedules.ExternalSchedules`."""
        with reading_rows():
            rows = PeriodicTask.objects.select_related(*RULES).exclude(task=CELERY_CLEANUP)
            return [each for row in rows.order_by("name") if (each := described(self._app, row))]

    def run(self, name: str) -> str:
        """See `taskmq.admin.schedules.ExternalSchedules`."""
        with reading_rows():
            row = PeriodicTask.objects.filter(name=name).first()
            if row is None:
                raise UnknownSchedule(f"no periodic task is named {name!r}")
            return call_of(self._app, row).submit().id

    def close(self) -> None:
        connections.close_all()

    def _enqueue_due(self, now: datetime.datetime, only: list[int] | None) -> None:
        """Process all rows, or only those with these primary keys."""
        # A replica may not have the last run yet.
        rows = PeriodicTask.objects.using(router.db_for_write(PeriodicTask))
        if only is None:
            self._upcoming = {}
        else:
            rows = rows.filter(pk__in=only)
            for pk in only:
                del self._upcoming[pk]
        problems, disabled = {}, set()
        names = [schedule.name for schedule in self._app.schedules]
        wanted = (
            Q(enabled=True) | Q(name__in=names) | Q(name__startswith=Concat("task", Value("(")))
        )
        for row in rows.select_related(*RULES).filter(wanted).exclude(task=CELERY_CLEANUP):
            try:
                if schedule := schedule_in_code(self._app, row):
                    if not row.enabled:
                        disabled.add(schedule.name)
                    else:
                        self._inherit_run(schedule.name, row)
                elif row.enabled and (due := self._process(row, now)):
                    self._upcoming[row.pk] = due.timestamp()
            except Exception as error:  # also those of routers and middleware
                if isinstance(error, Error | TransportError) and not isinstance(error, QueueFull):
                    raise
                problems[row.name] = str(error)
                if self._problems.get(row.name) != str(error):
                    logger.error("periodic task %r cannot run: %s", row.name, error)
        if only is None:
            self._problems = problems
            self._pause_disabled(names, disabled)
        else:
            self._problems |= problems

    def _process(self, row: PeriodicTask, now: datetime.datetime) -> datetime.datetime | None:
        """Enqueue the row's run if it is due, and return the time of its next one."""
        unchanged = PeriodicTask.objects.filter(pk=row.pk, last_run_at=row.last_run_at)
        has_expired = row.expires is not None and in_utc(row.expires) <= now
        if has_expired or (row.one_off and row.total_run_count):
            _disable(row)
            return None
        due = next_run(row, self._app)
        if due is None or due > now:
            return due
        key = f"periodic-task:{row.pk}:{(row.last_run_at or row.date_changed).isoformat()}"
        call = call_of(self._app, row).with_headers({DUE_AT: due.timestamp()})
        with suppress(IdempotencyConflict):  # It was enqueued before its arguments were edited.
            job = call.options(key=key, key_ttl=KEY_TTL).submit()
            logger.info("periodic task %r: job %s is the run of %s", row.name, job.id, due)
        if row.one_off or row.clocked:
            _disable(row)
            return None
        fields = run_fields(now)
        unchanged.update(**fields, total_run_count=F("total_run_count") + 1)
        for name, value in fields.items():
            setattr(row, name, value)
        return next_run(row, self._app)

    def _inherit_run(self, name: str, row: PeriodicTask) -> None:
        """Continue a schedule in code from the last run in its row."""
        at = last_run(row).timestamp()
        if name not in self._inherited:
            with suppress(UnknownSchedule):  # The scheduler has not stored it yet.
                Schedules(self._app).inherit_run(name, at)
                self._inherited.add(name)

    def _pause_disabled(self, names: list[str], disabled: set[str]) -> None:
        """django-celery-beat copied the schedules in code to rows. The code defines such a
        schedule, and its row only switches it on and off."""
        schedules = Schedules(self._app)
        for info in schedules.all(names) if names else ():
            with suppress(UnknownSchedule):
                if info.entry is None:
                    continue
                if info.name in disabled and info.entry.paused_at is None:
                    schedules.pause(info.name, by=PAUSED_BY)
                elif info.name not in disabled and info.entry.paused_by == PAUSED_BY:
                    schedules.resume(info.name)


def _disable(row: PeriodicTask) -> None:
    """Disable a row, unless it was edited meanwhile. A one-off task can then be enabled again."""
    PeriodicTask.objects.filter(pk=row.pk, date_changed=row.date_changed).update(
        enabled=False, last_run_at=None, total_run_count=0 if row.one_off else row.total_run_count
    )
