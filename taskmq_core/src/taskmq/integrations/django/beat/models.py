"""Periodic tasks and their timing rules. Names and columns are those of django-celery-beat."""

# Django has no type annotations, so its base classes are Any.
# mypy: allow-subclassing-any

from __future__ import annotations

import json
from datetime import timedelta
from typing import Any

from django.core.exceptions import ValidationError
from django.core.validators import MaxValueValidator, MinValueValidator
from django.db import models
from django.utils import timezone

from taskmq import ConfigError
from taskmq.compat import celery_crontab
from taskmq.schedule import Cron

from .fields import TimeZoneField, default_timezone

__all__ = [
    "ClockedSchedule",
    "CrontabSchedule",
    "IntervalSchedule",
    "PeriodicTask",
    "PeriodicTasks",
    "SolarSchedule",
]

PERIODS = ("days", "hours", "minutes", "seconds", "microseconds")
DAYS, HOURS, MINUTES, SECONDS, MICROSECONDS = PERIODS
PERIOD_CHOICES = tuple((each, each.title()) for each in PERIODS)
RULES = ("interval", "crontab", "solar", "clocked")
OPTIONAL = {"blank": True, "null": True}
NO_SOLAR = "solar schedules are not supported; use a crontab"


class IntervalSchedule(models.Model):
    """A fixed time between runs."""

    DAYS, HOURS, MINUTES, SECONDS, MICROSECONDS = PERIODS
    PERIOD_CHOICES = PERIOD_CHOICES

    every = models.IntegerField("number of periods", validators=[MinValueValidator(1)])
    period = models.CharField("interval period", choices=PERIOD_CHOICES, max_length=24)

    class Meta:
        ordering = ("period", "every")
        verbose_name = "interval"

    def __str__(self) -> str:
        if self.every == 1:
            return f"every {self.period_singular}"
        return f"every {self.every} {self.period}"

    @property
    def period_singular(self) -> str:
        """The period for a count of one, such as ``day``."""
        return str(self.period).removesuffix("s")

    def duration(self) -> timedelta:
        """The time between runs. Raises `ConfigError`."""
        if self.period not in PERIODS or self.every < 1:
            raise ConfigError(f"{self} is not a valid interval")
        return timedelta(**{self.period: self.every})


class CrontabSchedule(models.Model):
    """Wall-clock times in a zone. A day must match both day fields."""

    minute = models.CharField(default="*", max_length=240, help_text="0 to 59: 0,30 or */5")
    hour = models.CharField(default="*", max_length=96, help_text="0 to 23: 9 or 8-17")
    day_of_month = models.CharField(default="*", max_length=124, help_text="1 to 31")
    month_of_year = models.CharField(default="*", max_length=64, help_text="1 to 12")
    day_of_week = models.CharField(default="*", max_length=64, help_text="0 (Sunday) to 6, or mon")
    timezone = TimeZoneField(default=default_timezone, max_length=63, help_text="Europe/Paris")

    class Meta:
        ordering = ("month_of_year", "day_of_month", "day_of_week", "hour", "minute", "timezone")
        verbose_name = "crontab"

    def __str__(self) -> str:
        fields = (self.minute, self.hour, self.day_of_month, self.month_of_year, self.day_of_week)
        return f"{' '.join(map(str, fields))} (m/h/dM/MY/d) {self.timezone}"

    @property
    def human_readable(self) -> str:
        """The fields and the zone, as text."""
        return str(self)

    def rule(self) -> Cron:
        """The native rule. Raises `ConfigError`."""
        fields = (self.minute, self.hour, self.day_of_week, self.day_of_month, self.month_of_year)
        return Cron(celery_crontab(*(str(each) or "*" for each in fields)), str(self.timezone))

    def clean(self) -> None:
        try:
            self.rule()
        except ConfigError as error:
            raise ValidationError(str(error)) from None


class ClockedSchedule(models.Model):
    """A single instant."""

    clocked_time = models.DateTimeField("clock time")

    class Meta:
        ordering = ("clocked_time",)
        verbose_name = verbose_name_plural = "clocked"

    def __str__(self) -> str:
        return str(self.clocked_time)


class SolarSchedule(models.Model):
    """Existing rows are kept, but a task that uses one is reported and does not run."""

    event = models.CharField(max_length=24)
    latitude = models.DecimalField(decimal_places=6, max_digits=9)
    longitude = models.DecimalField(decimal_places=6, max_digits=9)

    class Meta:
        unique_together = (("event", "latitude", "longitude"),)

    def __str__(self) -> str:
        return f"{self.event} at {self.latitude}, {self.longitude}"


class PeriodicTasks(models.Model):
    """A change marker for code that sets or reads it. The scheduler does not need it."""

    ident = models.SmallIntegerField(primary_key=True, unique=True, default=1)
    last_update = models.DateTimeField()

    @classmethod
    def update_changed(cls, *_: object, **__: object) -> None:
        """Set the marker to the current time."""
        cls.objects.update_or_create(defaults={"last_update": timezone.now()}, pk=1)

    changed = update_changed

    @classmethod
    def last_change(cls) -> Any:
        """The time of the marker, or ``None``."""
        return cls.objects.values_list("last_update", flat=True).first()


class PeriodicTaskQuerySet(models.QuerySet):
    def enabled(self) -> Any:
        """The enabled tasks, with their timing rules."""
        return self.select_related(*RULES).filter(enabled=True)


class PeriodicTask(models.Model):
    """A task, its arguments and one timing rule."""

    name = models.CharField(unique=True, max_length=200)
    task = models.CharField(max_length=200, help_text="The task's name, such as shop.tasks.report")
    enabled = models.BooleanField(default=True)
    description = models.TextField(blank=True)

    interval = models.ForeignKey(IntervalSchedule, models.CASCADE, **OPTIONAL)
    crontab = models.ForeignKey(CrontabSchedule, models.CASCADE, **OPTIONAL)
    clocked = models.ForeignKey(ClockedSchedule, models.CASCADE, **OPTIONAL)
    solar = models.ForeignKey(SolarSchedule, models.CASCADE, **OPTIONAL)
    one_off = models.BooleanField(default=False, help_text="Disable the task after its next run.")
    start_time = models.DateTimeField(**OPTIONAL)
    expires = models.DateTimeField(help_text="No run starts after this time.", **OPTIONAL)
    expire_seconds = models.PositiveIntegerField(
        help_text="Drop a run that has waited in its queue for this long.", **OPTIONAL
    )

    args = models.TextField(default="[]", blank=True, help_text="A JSON array")
    kwargs = models.TextField(default="{}", blank=True, help_text="A JSON object")
    headers = models.TextField(default="{}", blank=True, help_text="A JSON object")
    queue = models.CharField(default=None, max_length=200, **OPTIONAL)
    exchange = models.CharField(default=None, max_length=200, **OPTIONAL)
    routing_key = models.CharField(default=None, max_length=200, **OPTIONAL)
    priority = models.PositiveIntegerField(
        default=None,
        help_text="0 to 9. The lowest runs first, except on RabbitMQ.",
        validators=[MaxValueValidator(255)],
        **OPTIONAL,
    )

    last_run_at = models.DateTimeField(editable=False, **OPTIONAL)
    total_run_count = models.PositiveIntegerField(editable=False, default=0)
    date_changed = models.DateTimeField(auto_now=True)

    objects = PeriodicTaskQuerySet.as_manager()

    def __str__(self) -> str:
        return f"{self.name}: {self.scheduler or 'no schedule'}"

    @property
    def scheduler(self) -> Any:
        """The row of its timing rule."""
        return self.interval or self.crontab or self.solar or self.clocked

    schedule = scheduler

    def decoded(self, field: str) -> Any:
        """The value of ``args``, ``kwargs`` or ``headers``. Raises `ConfigError`."""
        kind, name = (list, "array") if field == "args" else (dict, "object")
        try:
            value = json.loads(self.serializable_value(field) or "null")
        except ValueError as error:
            raise ConfigError(f"{field} must be a JSON {name}: {error}") from None
        if value and not isinstance(value, kind):
            raise ConfigError(f"{field} must be a JSON {name}, got {value!r}")
        return value or kind()

    def clean(self) -> None:
        for field in ("args", "kwargs", "headers"):
            try:
                self.decoded(field)
            except ConfigError as error:
                raise ValidationError(str(error)) from None
        if self.solar and self.enabled:
            raise ValidationError(NO_SOLAR)

    def validate_unique(self, exclude: Any = None) -> None:
        """Also check the timing. Forms and `save` both call this."""
        super().validate_unique(exclude)
        if sum(map(bool, (self.interval, self.crontab, self.solar, self.clocked))) != 1:
            raise ValidationError("Choose exactly one of interval, crontab and clocked.")
        if self.clocked and not self.one_off:
            raise ValidationError("A clocked task runs once: set one_off.")
        if self.expires and self.expire_seconds is not None:
            raise ValidationError("Set either expires or expire_seconds.")

    def save(self, *args: Any, **kwargs: Any) -> None:
        """Raises ``ValidationError`` for a duplicate name or invalid timing."""
        self.validate_unique()
        self.queue = self.queue or None
        if not self.enabled:  # When it is enabled again, no run counts as missed.
            self.last_run_at = None
        super().save(*args, **kwargs)
