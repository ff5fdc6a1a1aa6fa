"""Turn Celery's crontab fields and beat entries into native schedules at run time."""

from __future__ import annotations

import calendar
import datetime
import logging
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Protocol, runtime_checkable

from taskmq.base.celery.releases import Choice, Conf, follows_5_6
from taskmq.errors import ConfigError
from taskmq.schedule import Schedule, cron, every
from taskmq.schedule.fields import DAY, HOUR, MINUTE, MONTH, WEEKDAY, Field

__all__ = ["Named", "celery_crontab", "celery_schedules", "periodic_entry"]

Spec = str | int | Iterable[int]
ITEM = re.compile(r"(?:\*|(?P<start>\w+)-(?P<end>\w+))(?:/(?P<step>0*[1-9]\d*))?|(?P<single>\w+)")
ENTRY_KEYS = frozenset(
    {"task", "schedule", "args", "kwargs", "options", "relative", "name", "description"}
)
OPTIONS = {
    "expires": "expires",
    "expire_seconds": "expires",
    "headers": "headers",
    "ignore_result": "store_result",
    "priority": "priority",
    "queue": "queue",
    "soft_time_limit": "timeout",
    "time_limit": "hard_timeout",
}
IGNORED_OPTIONS = frozenset({"delivery_mode", "relative", "retry", "retry_policy"})
"""These only tune how Celery publishes a message, or have no effect as options."""
MAX_PRIORITY = 9
LEAP_YEAR = 2000

logger = logging.getLogger("taskmq.app")


class Named(Protocol):
    """A native task, or the Celery task of a library."""

    name: str


@runtime_checkable
class Crontab(Protocol):
    """Celery's ``crontab``, which settings outside the repository may still use."""

    minute: set[int]
    hour: set[int]
    day_of_week: set[int]
    day_of_month: set[int]
    month_of_year: set[int]


@runtime_checkable
class HasClock(Protocol):
    """Any of Celery's schedules."""

    nowfun: Callable[[], datetime.datetime] | None


@runtime_checkable
class Interval(Protocol):
    """Celery's ``schedule``."""

    run_every: datetime.timedelta
    relative: bool


def celery_crontab(
    minute: Spec = "*",
    hour: Spec = "*",
    day_of_week: Spec = "*",
    day_of_month: Spec = "*",
    month_of_year: Spec = "*",
) -> str:
    """The cron expression for the arguments of Celery's ``crontab``: both day fields must match,
    and a range may wrap around. Raises `ConfigError`.

    >>> celery_crontab(minute=0, hour="22-1")
    '0 0,1,22,23 * * *'
    """
    day, weekday = _field(DAY, day_of_month), _field(WEEKDAY, day_of_week)
    if not day.startswith("*") and not weekday.startswith("*"):
        weekday = f"+{weekday}"
    return " ".join(
        (_field(MINUTE, minute), _field(HOUR, hour), day, _field(MONTH, month_of_year), weekday)
    )


def celery_schedules(
    entries: Mapping[str, Mapping[str, Any]],
    *,
    reverse_priorities: bool = False,
    conf: Conf | None = None,
) -> list[Schedule]:
    """The schedules for a ``beat_schedule`` dict. An entry's ``schedule`` is a number of seconds, a
    ``timedelta``, a cron expression, or Celery's ``crontab`` or ``schedule``. With
    ``reverse_priorities`` 0 is the highest, as on Redis. ``conf`` is read for ``taskmq_replaces``.
    An entry for a date that does not exist is left out. Raises `ConfigError`.

    >>> app.schedule(*celery_schedules({"sweep": {"task": "shop.sweep", "schedule": 30}}))
    """
    sign = -1 if reverse_priorities else 1
    found = (_schedule(name, entry, sign, conf) for name, entry in entries.items())
    return [each for each in found if each is not None]


def periodic_entry(
    task: Named | str, args: tuple[Any, ...], kwargs: dict[str, Any]
) -> tuple[str, dict[str, Any]]:
    """Celery's default name for the entry of a call, and the call's fields. Raises
    `ConfigError`."""
    if isinstance(task, Mapping) or not (isinstance(task, str) or hasattr(task, "name")):
        raise ConfigError(
            f"add_periodic_task takes a task or its name, with args= and kwargs=; got {task!r}"
        )
    name = task if isinstance(task, str) else task.name
    shown = [*map(repr, args), *(f"{key}={value!r}" for key, value in kwargs.items())]
    return f"{name}({', '.join(shown)})", {"task": name, "args": args, "kwargs": kwargs}


def _schedule(
    name: str, entry: Mapping[str, Any], priority_sign: int, conf: Conf | None
) -> Schedule | None:
    if not {"task", "schedule"} <= entry.keys() <= ENTRY_KEYS:
        raise ConfigError(
            f"schedule {name!r}: an entry has task and schedule, and may have args, kwargs and "
            f"options; got {', '.join(entry)}"
        )
    when = _plain(entry["schedule"])
    if entry.get("relative") and not isinstance(when, str):
        raise ConfigError(f"schedule {name!r}: there are no relative intervals; use a crontab")
    options = {
        key: value
        for key, value in (entry.get("options") or {}).items()
        if value is not None and key not in IGNORED_OPTIONS
    }
    if "ignore_result" in options:
        options["ignore_result"] = not options["ignore_result"]  # It is renamed below.
    if "queue" in options:  # It decides, whatever these say.
        options = {key: options[key] for key in options.keys() - {"exchange", "routing_key"}}
    if "priority" in options:
        options["priority"] = priority_sign * min(options["priority"], MAX_PRIORITY)
    if unknown := options.keys() - OPTIONS.keys():
        raise ConfigError(
            f"schedule {name!r}: the option {min(unknown)} cannot be converted; define this "
            "schedule with taskmq.schedule.cron or every"
        )
    fields: dict[str, Any] = {
        "name": name,
        "args": entry.get("args") or (),
        "kwargs": entry.get("kwargs") or {},
        "options": {OPTIONS[key]: value for key, value in options.items()},
    }
    if isinstance(when, str):
        if _is_never_due(when):
            logger.warning("schedule %r never runs: its day does not occur in its month", name)
            return None
        return cron(entry["task"], when, **_own_zone(entry["schedule"], conf), **fields)
    if isinstance(when, datetime.timedelta):
        return every(entry["task"], seconds=when.total_seconds(), from_last_run=True, **fields)
    if isinstance(when, int | float):
        return every(entry["task"], seconds=when, from_last_run=True, **fields)
    raise ConfigError(
        f"schedule {name!r}: expected seconds, a timedelta or celery_crontab(...), got {when!r}"
    )


def _is_never_due(expression: str) -> bool:
    """Whether a cron expression names only dates such as 31 February."""
    found = re.fullmatch(r"\S+ \S+ ([\d,]+) ([\d,]+) [*+]\S*", expression)
    if found is None:
        return False
    days, months = ([int(each) for each in field.split(",") if each] for field in found.groups())
    lengths = [calendar.monthrange(LEAP_YEAR, each)[1] for each in months if 1 <= each <= 12]
    return bool(days and lengths) and max(lengths) < min(days) <= DAY.last


def _own_zone(when: object, conf: Conf | None) -> dict[str, Any]:
    """The option ``tz`` for a ``crontab`` whose ``nowfun`` decides the zone, as in Celery 5.6."""
    zone = when.nowfun().tzinfo if isinstance(when, HasClock) and when.nowfun else None
    if zone is None or conf is None or str(zone) == str(conf.get("timezone") or "UTC"):
        return {}
    if not follows_5_6(conf, Choice.CRONTAB_ZONE):
        return {}
    return {"tz": str(zone)}


def _plain(when: object) -> object:
    if isinstance(when, Interval) and not when.relative:
        return when.run_every
    if not isinstance(when, Crontab):
        return when
    fields = (when.minute, when.hour, when.day_of_week, when.day_of_month, when.month_of_year)
    sizes = (60, 24, 7, 31, 12)
    specs = ["*" if len(each) == size else each for each, size in zip(fields, sizes, strict=True)]
    return celery_crontab(*specs)


def _field(field: Field, spec: Spec) -> str:
    allowed = range(field.first, 7 if field is WEEKDAY else field.last + 1)
    if not isinstance(spec, str | int):
        spec = ",".join(str(each) for each in spec)
    text = "".join(str(spec).lower().split())
    values = {value for item in text.split(",") for value in _values(field, allowed, item)}
    # A leading star tells the scheduler to follow the clock through a daylight saving change.
    if re.fullmatch(r"\*(/\d+)?", text) and len(values) > 1:
        return text
    return ",".join(str(each) for each in sorted(values))


def _values(field: Field, allowed: range, item: str) -> list[int]:
    def number(text: str) -> int:
        value = int(text) if text.isdecimal() else field.names.get(text[:3])
        if value is None or value not in allowed:
            raise invalid
        return value

    invalid = ConfigError(
        f"crontab: {item!r} in {field.name} is not valid; use *, a number from {allowed[0]} to "
        f"{allowed[-1]}, a range or a list"
    )
    found = ITEM.fullmatch(item)
    if found is None:
        raise invalid
    if found["single"]:
        return [number(item)]
    values = list(allowed)
    if found["start"]:
        start, end = number(found["start"]), number(found["end"])
        count = (end - start) % len(allowed) + 1
        values = (values * 2)[start - field.first :][:count]
    return values[:: int(found["step"] or 1)]
