"""Parse sizes, durations and time zone names as people type them."""

from __future__ import annotations

import datetime
import re
from typing import TYPE_CHECKING, Any, Generic, TypeVar, overload

from taskmq.errors import ConfigError

from .durations import DURATION_EXAMPLE, NUMBER, Duration, parse_duration

__all__ = [
    "DURATION_EXAMPLE",
    "SIZE_EXAMPLE",
    "Bytes",
    "DefaultedSeconds",
    "OptionalBytes",
    "OptionalSeconds",
    "Seconds",
    "convert_durations",
    "format_measured",
    "initially",
    "parse_duration",
    "parse_past_instant",
    "parse_seconds_or_time",
    "parse_size",
    "parse_when",
    "refuse_unix_time",
    "to_seconds",
    "with_offset",
    "zone_of",
]

SIZE_EXAMPLE = "a size such as 65536, 300M or 1.5GiB"
COMPACT_DATE = r"(20\d\d)(0[1-9]|1[0-2])(0[1-9]|[12]\d|3[01])"
MIN_UNIX_TIME = 1_000_000_000
"""September 2001 as an instant, and 31 years as a duration."""


if TYPE_CHECKING:
    Given = TypeVar("Given")
    Stored = TypeVar("Stored")

    class Converted(Generic[Given, Stored]):
        """Tells type checkers that a dataclass takes one type for a field and stores another."""

        def __get__(self, instance: object, owner: type | None = None) -> Stored: ...

        def __set__(self, instance: object, value: Given) -> None: ...

    Seconds = Converted[Duration, float]
    OptionalSeconds = Converted[Duration | None, float | None]
    DefaultedSeconds = Converted[Duration | None, float]
    Bytes = Converted[int | str, int]
    OptionalBytes = Converted[int | str | None, int | None]
else:
    Seconds, OptionalSeconds, DefaultedSeconds = float, float | None, float
    Bytes, OptionalBytes = int, int | None


def initially(value: object) -> Any:
    """The default of a field with one of the types above: ``lease: Seconds = initially(60.0)``."""
    return value


@overload
def to_seconds(name: str, value: Duration) -> float: ...


@overload
def to_seconds(name: str, value: Duration | None) -> float | None: ...


def to_seconds(name: str, value: Duration | None) -> float | None:
    """Convert text or a ``timedelta``; return anything else unchanged. Raises `ConfigError`."""
    if isinstance(value, datetime.timedelta):
        return value.total_seconds()
    if not isinstance(value, str):
        return value
    try:
        return parse_duration(value)
    except ValueError:
        raise ConfigError(f"{name} must be {DURATION_EXAMPLE}, got {value!r}") from None


def convert_durations(instance: object, *fields: str, label: str = "") -> None:
    """Convert fields of a frozen dataclass to seconds. ``label`` precedes their names in errors."""
    for name in fields:
        value = getattr(instance, name)
        if isinstance(value, (str, datetime.timedelta)):
            object.__setattr__(instance, name, to_seconds(label + name, value))


def parse_size(text: str) -> int:
    """Bytes. K, M, G and T are powers of 1024, with or without ``B`` or ``iB``.

    Raises ``ValueError``.

    >>> parse_size("1.5 KB")
    1536
    """
    match = re.fullmatch(rf"{NUMBER}\s*(?:([kmgt])i?)?b?", text.strip().lower().replace("_", ""))
    if not match or ("." in match[1] and not match[2]):
        raise ValueError(f"not {SIZE_EXAMPLE}: {text!r}")
    return int(float(match[1]) * 1024 ** " kmgt".index(match[2] or " "))


def format_measured(seconds: float | None) -> str:
    """A measured time with two or three digits, such as ``4.2 ms`` or ``13 min``."""
    if seconds is None:
        return "-"
    units = ((3600, "h"), (60, "min"), (1, "s"))
    size, unit = next((each for each in units if seconds >= each[0]), (0.001, "ms"))
    value = seconds / size
    return f"{value:,.0f} {unit}" if value >= 10 else f"{value:.2g} {unit}"


def zone_of(name: str) -> datetime.tzinfo:
    """UTC needs no time zone database, which slim containers lack."""
    if name == "UTC":
        return datetime.timezone.utc
    import zoneinfo  # imported lazily: it costs half a MiB

    return zoneinfo.ZoneInfo(name)


def refuse_unix_time(name: str, value: str | float, duration: str = "a delay") -> None:
    """Raise `ConfigError` for a bare number that is more likely a time than a duration."""
    if isinstance(value, str) and (date := re.fullmatch(COMPACT_DATE, value.strip())):
        raise ConfigError(
            f"{name} looks like a date, but a number means {duration} in seconds. Write "
            f"{'-'.join(date.groups())}T00:00:00Z, or {date[0]}s"
        )
    try:
        seconds = float(value) if isinstance(value, str) else value
    except ValueError:
        return
    if seconds >= MIN_UNIX_TIME:
        raise ConfigError(
            f"{name} looks like a Unix time, but a number means {duration} in seconds, here of "
            "over 30 years. Give an ISO 8601 time such as 2030-01-31T09:00:00Z"
        )


def parse_past_instant(
    name: str, text: str | None, now: float, zone: datetime.tzinfo
) -> float | None:
    """An ISO 8601 time (in ``zone`` unless it has an offset), or a duration before ``now``.
    ``None`` without text. Raises `ConfigError`, which names the field or option ``name``."""
    text = (text or "").strip()
    if not text:
        return None
    when = parse_when(name, text, zone, "an age")
    return when.timestamp() if isinstance(when, datetime.datetime) else now - when


def parse_seconds_or_time(text: str) -> float | datetime.datetime:
    """A duration, or an ISO 8601 time with or without an offset. Raises ``ValueError``."""
    try:
        return parse_duration(text)
    except ValueError:
        return datetime.datetime.fromisoformat(text.replace("Z", "+00:00"))


def with_offset(name: str, text: str, zone: datetime.tzinfo) -> str:
    """A time as pages and commands show it, such as ``2030-01-31 09:00:00 CET``, in ISO 8601. Other
    text is unchanged. Raises `ConfigError` for an abbreviation that ``zone`` does not have then."""
    local, _, abbreviation = text.strip().rpartition(" ")
    if not re.fullmatch(r"[A-Za-z]{3,5}|[+-]\d{2,4}", abbreviation):
        return text
    try:
        moment = datetime.datetime.fromisoformat(local)
    except ValueError:
        return text
    for each, fold in ((zone, 0), (zone, 1), (datetime.timezone.utc, 0)):
        aware = moment.replace(tzinfo=each, fold=fold)
        if moment.tzinfo is None and aware.tzname() == abbreviation.upper():
            return aware.isoformat()
    if not abbreviation.isalpha():
        return local + abbreviation
    raise ConfigError(
        f"{name} ends with {abbreviation}, which is not the time zone {zone} on that day. Give an "
        "offset such as +01:00"
    )


def parse_when(
    name: str, text: str, zone: datetime.tzinfo, duration: str = "a delay"
) -> float | datetime.datetime:
    """Seconds, or an ISO 8601 time (in ``zone`` unless it has an offset). Raises `ConfigError`,
    which calls the seconds ``duration``."""
    refuse_unix_time(name, text, duration)
    try:
        when = parse_seconds_or_time(with_offset(name, text, zone))
    except ValueError:
        raise ConfigError(
            f"{name} must be a time such as 2030-01-31T09:00 or {duration} such as 15m, "
            f"got {text!r}"
        ) from None
    return when.replace(tzinfo=when.tzinfo or zone) if isinstance(when, datetime.datetime) else when
