"""The parts of django-celery-beat and django-celery-results that taskmq's Django apps replace."""

from __future__ import annotations

import re

__all__ = ["APPS", "DATABASE_SCHEDULERS", "is_label", "native_name"]

APPS = {
    "django_celery_beat": "taskmq.integrations.django.beat",
    "django_celery_results": "taskmq.integrations.django.results",
}
DATABASE_SCHEDULERS = (
    "django",
    "django_celery_beat.schedulers:DatabaseScheduler",
    "django_celery_beat.schedulers.DatabaseScheduler",
)
MEMBERS = {
    "django_celery_beat": {
        "admin": {"PeriodicTaskAdmin"},
        "models": {"DAYS", "HOURS", "MINUTES", "SECONDS", "MICROSECONDS", "PERIOD_CHOICES"}
        | {f"{kind}Schedule" for kind in ("Clocked", "Crontab", "Interval", "Solar")}
        | {"PeriodicTask", "PeriodicTasks"},
    },
    "django_celery_results": {
        "admin": {"TaskResultAdmin"},
        "models": {"ChordCounter", "GroupResult", "TaskResult"},
    },
}
LABEL = re.compile(
    rf"(?i)(?:{'|'.join(APPS)})(?:\.(?:(?:add|change|delete|view)_)?"
    r"(?:\w+schedule|periodictasks?|(?:task|group)result|chordcounter))?"
)


def native_name(name: str) -> str | None:
    """The new dotted name of a module or member of either package, if it has one."""
    package, *rest = name.split(".")
    members = MEMBERS.get(package, {}).get(rest[0]) if rest else None
    if members is None or (len(rest) > 1 and rest[1] not in members):
        return None
    return ".".join((APPS[package], *rest))


def is_label(text: str) -> bool:
    """Whether a string names either app, its model or its permission by the label, which stays."""
    return LABEL.fullmatch(text) is not None
