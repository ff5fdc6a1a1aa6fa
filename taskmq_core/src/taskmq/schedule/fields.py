"""Parse cron expressions and find the wall-clock times that they match."""

from __future__ import annotations

import datetime
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache

from taskmq.base.validation import nearest
from taskmq.errors import ConfigError

__all__ = ["DAY", "HOUR", "MINUTE", "MONTH", "WEEKDAY", "Field", "Fields", "parse"]

ALIASES = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
HORIZON = 45
"""Years to search. The rarest date, 29 February on a given weekday, recurs within 40."""
LAST = -1
"""As a day, the last day of the month; as a week, the last such weekday of the month."""


def _numbered(names: str, first: int) -> dict[str, int]:
    return {name: number for number, name in enumerate(names.split(), first)}


@dataclass(frozen=True)
class Field:
    name: str
    first: int
    last: int
    names: Mapping[str, int]


MINUTE = Field("minute", 0, 59, {})
HOUR = Field("hour", 0, 23, {})
DAY = Field("day of month", 1, 31, {})
MONTH = Field("month", 1, 12, _numbered("jan feb mar apr may jun jul aug sep oct nov dec", first=1))
WEEKDAY = Field("day of week", 0, 7, _numbered("sun mon tue wed thu fri sat", first=0))


@dataclass(frozen=True)
class Fields:
    """A parsed expression. All numbers as in cron: weekdays from 0 for Sunday.

    ``nth`` has pairs of a weekday and the week of the month that it counts in, from 1; `LAST`
    there and in ``days`` is the last one. ``both_days`` says that a date has to fit both day
    fields, because one of them begins with a star (the rule of Vixie cron) or the day of week with
    ``+``; otherwise either is enough.
    ``follows_clock`` says that minute or hour begin with a star: such an expression means
    "every so often", not "at that time".
    """

    minutes: tuple[int, ...]
    hours: tuple[int, ...]
    days: frozenset[int]
    months: frozenset[int]
    weekdays: frozenset[int]
    nth: frozenset[tuple[int, int]]
    both_days: bool
    follows_clock: bool

    def next_wall(self, start: datetime.datetime) -> datetime.datetime | None:
        """The first matching wall time at or after ``start``: naive, at a whole minute. ``None`` if
        there is none within 45 years."""
        day = start.date()
        earliest = datetime.time(start.hour, start.minute)
        end = min(start.year + HORIZON, datetime.MAXYEAR - 1)
        while day.year <= end:
            if day.month not in self.months:
                day, earliest = _first_of_next_month(day), datetime.time()
                continue
            if self._has(day):
                found = self._next_time(earliest)
                if found is not None:
                    return datetime.datetime.combine(day, found)
            day, earliest = day + datetime.timedelta(days=1), datetime.time()
        return None

    def _next_time(self, earliest: datetime.time) -> datetime.time | None:
        for hour in self.hours:
            if hour == earliest.hour:
                for minute in self.minutes:
                    if minute >= earliest.minute:
                        return datetime.time(hour, minute)
            elif hour > earliest.hour:
                return datetime.time(hour, self.minutes[0])
        return None

    def _has(self, day: datetime.date) -> bool:
        if self.both_days:
            return self._has_day(day) and self._has_weekday(day)
        return self._has_day(day) or self._has_weekday(day)

    def _has_day(self, day: datetime.date) -> bool:
        return day.day in self.days or (LAST in self.days and day.day == _length(day))

    def _has_weekday(self, day: datetime.date) -> bool:
        weekday = day.isoweekday() % 7
        if weekday in self.weekdays:
            return True
        if not self.nth:
            return False
        week = (day.day - 1) // 7 + 1
        is_last = day.day + 7 > _length(day)
        return (weekday, week) in self.nth or (is_last and (weekday, LAST) in self.nth)


@lru_cache(maxsize=1024)
def parse(expression: str) -> Fields:
    """Parse an expression. Raises `ConfigError`, naming the invalid field."""
    text = expression.strip().lower()
    if text.startswith("@"):
        text = _alias(expression, text)
    parts = text.split()
    if len(parts) != 5:
        raise ConfigError(
            f"cron expression {expression!r}: expected 5 fields (minute hour day-of-month month "
            f"day-of-week), got {len(parts)}"
        )
    try:
        fields = _fields(*parts)
    except ValueError as error:
        raise ConfigError(f"cron expression {expression!r}: {error}") from None
    # Search from the leap year that starts a cycle: if no date matches, none ever will.
    if fields.next_wall(datetime.datetime(2000, 1, 1)) is None:
        raise ConfigError(f"cron expression {expression!r}: it matches no date")
    return fields


def _alias(expression: str, text: str) -> str:
    if text == "@reboot":
        raise ConfigError(
            "cron expression '@reboot': not supported; submit the task from your startup "
            "code instead"
        )
    if text not in ALIASES:
        raise ConfigError(f"cron expression {expression!r}: unknown alias{nearest(text, ALIASES)}")
    return ALIASES[text]


def _fields(minute: str, hour: str, day: str, month: str, weekday: str) -> Fields:
    """Parse the five fields. Raises `ValueError`."""
    both_days = day.startswith("*") or weekday.startswith(("*", "+"))
    weekday = weekday.removeprefix("+")
    days = {LAST if item == "l" else item for item in _items(DAY, day, plain={"l"})}
    weekdays: set[int] = set()
    nth: set[tuple[int, int]] = set()
    for part in weekday.split(","):
        found = _nth(part)
        if found is not None:
            nth.add(found)
        else:
            weekdays.update(value % 7 for value in _values(WEEKDAY, part))
    return Fields(
        minutes=tuple(sorted(_numbers(MINUTE, minute))),
        hours=tuple(sorted(_numbers(HOUR, hour))),
        days=frozenset(value for value in days if isinstance(value, int)),
        months=frozenset(_numbers(MONTH, month)),
        weekdays=frozenset(weekdays),
        nth=frozenset(nth),
        both_days=both_days,
        follows_clock=minute.startswith("*") or hour.startswith("*"),
    )


def _numbers(field: Field, text: str) -> set[int]:
    return {value for part in text.split(",") for value in _values(field, part)}


def _items(field: Field, text: str, plain: set[str]) -> Iterator[int | str]:
    for part in text.split(","):
        if part in plain:
            yield part
        else:
            yield from _values(field, part)


def _values(field: Field, part: str) -> range:
    """Expand ``*``, ``a`` or ``a-b``, each with an optional step. ``a/n`` runs to the field's
    maximum."""
    span, slash, step = part.partition("/")
    first, last = _span(field, part, span)
    if not slash:
        return range(first, last + 1)
    if not step.isdecimal() or not 1 <= int(step) <= field.last:
        raise ValueError(
            f"{part!r} in {field.name}: the step must be a whole number from 1 to {field.last}"
        )
    if span != "*" and "-" not in span:
        last = field.last
    return range(first, last + 1, int(step))


def _span(field: Field, part: str, span: str) -> tuple[int, int]:
    if span == "*":
        return field.first, field.last
    start, dash, end = span.partition("-")
    first = _value(field, part, start)
    last = _value(field, part, end) if dash else first
    if field is WEEKDAY and dash and last == 0 < first:
        last = 7  # a week may end with Sunday
    if last < first:
        raise ValueError(
            f"{part!r} in {field.name}: the range ends before it begins; split it into two ranges"
        )
    return first, last


def _value(field: Field, part: str, text: str) -> int:
    if text in field.names:
        return field.names[text]
    if not text.isdecimal():
        hint = nearest(text, field.names) if text else ""
        where = "" if text == part else f" of {part!r}"
        raise ValueError(
            f"{text!r}{where} in {field.name} is not valid; "
            f"use *, a number from {field.first} to {field.last}, a range or a list{hint}"
        )
    if not field.first <= int(text) <= field.last:
        raise ValueError(
            f"{text} in {field.name} is out of range; use {field.first} to {field.last}"
        )
    return int(text)


def _nth(part: str) -> tuple[int, int] | None:
    """Parse ``fri#2`` (the second Friday) or ``friL`` (the last Friday)."""
    name, hash, week = part.partition("#")
    if hash:
        if not week.isdecimal() or not 1 <= int(week) <= 5:
            raise ValueError(f"{part!r} in day of week: '#' needs a week of the month, 1 to 5")
        return _value(WEEKDAY, part, name) % 7, int(week)
    if part.endswith("l") and len(part) > 1:
        return _value(WEEKDAY, part, part[:-1]) % 7, LAST
    return None


def _length(day: datetime.date) -> int:
    from calendar import monthrange  # a worker without schedules does not need it

    return monthrange(day.year, day.month)[1]


def _first_of_next_month(day: datetime.date) -> datetime.date:
    return datetime.date(day.year + day.month // 12, day.month % 12 + 1, 1)
