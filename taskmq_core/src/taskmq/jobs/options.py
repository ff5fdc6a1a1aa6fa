"""The per-job options that override a task's policy, and their validation."""

from __future__ import annotations

import datetime
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, fields, replace
from operator import attrgetter
from typing import Any, Literal, Protocol, TypeAlias, Union, get_args, runtime_checkable

from taskmq.base import validation
from taskmq.base.durations import Duration
from taskmq.base.name_advice import suggestion
from taskmq.base.units import OptionalSeconds, to_seconds
from taskmq.base.validation import count, identifier, number, one_of, positive, text, text_map
from taskmq.errors import ConfigError

from .envelope import AckPolicy
from .task_options import SharedFields, SharedOptions, option, options_of

__all__ = [
    "DURATIONS",
    "FROM_READY",
    "NO_OPTIONS",
    "OPTION_NAMES",
    "CallOptions",
    "Options",
    "When",
    "instant",
]

When = Union[float, str, datetime.timedelta, datetime.datetime]  # noqa: UP007  # evaluated on 3.10
"""A duration from now, or an instant (a timezone-aware datetime)."""

YEAR = 365 * 86_400
TEN_YEARS = 10 * YEAR

FROM_READY = {"eta": "taskmq.eta_from_ready", "expires": "taskmq.expires_from_ready"}
"""The headers that hold these options as seconds after a job's dependencies have finished."""


def instant(name: str, when: When, now: float) -> float:
    """The instant meant by ``when``, as epoch seconds. Raises `ConfigError` for a naive one."""
    if isinstance(when, datetime.datetime):
        if when.tzinfo is None:
            raise ConfigError(
                f"{name}={when!r} has no time zone; pass seconds or an aware datetime"
            )
        return when.timestamp()
    if isinstance(when, (str, datetime.timedelta)):
        when = to_seconds(name, when)
    if isinstance(when, bool) or not isinstance(when, (int, float)):
        raise ConfigError(f"{name} must be a duration or an aware datetime, got {when!r}")
    return now + number(name, when)


def _parsed(name: str, value: object) -> object:
    return to_seconds(name, value) if isinstance(value, str) else value


def _when(name: str, value: Any) -> None:
    instant(name, value, 0.0)
    if isinstance(value, (int, float)) and value > TEN_YEARS:
        now = time.time()
        if any(abs(seconds - now) < TEN_YEARS for seconds in (value, value / 1000)):
            raise ConfigError(
                f"{name}={value!r} looks like a Unix time, but a number means seconds from now, "
                f"which is in {value / YEAR:,.0f} years. For an instant, pass an aware datetime, "
                "such as datetime.fromtimestamp(seconds, timezone.utc)"
            )


def _headers(name: str, value: object) -> None:
    if not isinstance(value, Mapping) or not all(isinstance(key, str) for key in value):
        raise ConfigError(f"{name} must be a dict with str keys, got {value!r}")


def _unique(name: str, value: object) -> None:
    if value is not False:
        identifier(name, value)


@runtime_checkable
class _Handle(Protocol):
    def _awaited_ids(self) -> tuple[str, ...]: ...


EarlierJobs: TypeAlias = "str | _Handle | Iterable[EarlierJobs]"
"""The ids or handles of submitted jobs."""


def _job_ids(given: object) -> tuple[str, ...]:
    """The ids in a value of ``after``: an id, a handle, or an iterable of them."""
    if isinstance(given, _Handle):
        given = given._awaited_ids()
    if isinstance(given, str):
        identifier("a job id in after", given)
        return (given,)
    if not isinstance(given, Iterable) or isinstance(given, bytes):
        raise ConfigError(
            "after takes the handles or ids of submitted jobs, as in after=[upload.delay()], "
            f"got a value of type {type(given).__name__}"
        )
    return tuple(dict.fromkeys(job_id for each in given for job_id in _job_ids(each)))


class CallOptions(SharedOptions, total=False):
    """The keywords of ``.options()``. `Options` describes them, and a test keeps the two equal."""

    eta: When | None
    expires: When | None
    priority: int | None
    key: str | None
    key_ttl: Duration | None
    headers: Mapping[str, Any] | None
    ack: AckPolicy | None
    max_attempts: int | None
    max_deliveries: int | None
    id: str | None
    trace: Mapping[str, str] | None
    rate_key: str | None
    concurrency_key: str | None
    fair_key: str | None
    unique: str | Literal[False] | None
    dedup: str | None
    after: EarlierJobs | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Options(SharedFields):
    """The options of one job: the keywords of ``task.options(...)``. ``None`` keeps the task's
    value (`TaskPolicy`). Raises `ConfigError` for a value that is out of range."""

    eta: When | None = option(None, _when, convert=_parsed)
    """The earliest start: a duration from now, such as ``"5m"``, or an aware datetime."""
    expires: When | None = option(None, _when, convert=_parsed)
    """The job is dropped if it has not started by then."""
    priority: int | None = option(None, validation.priority)
    key: str | None = option(None, text)
    """Idempotency key: within ``key_ttl``, at most one job is created for it."""
    key_ttl: OptionalSeconds = option(None, positive, convert=to_seconds)
    headers: Mapping[str, Any] | None = option(None, _headers)
    ack: AckPolicy | None = option(None, one_of(*get_args(AckPolicy)))
    max_attempts: int | None = option(None, count)
    """Overrides ``max_attempts`` of the task's `Retry`, or of the default one. 1 disables
    retries."""
    max_deliveries: int | None = option(None, count)
    id: str | None = option(None, identifier)
    """The job's id, for callers that make their own."""
    trace: Mapping[str, str] | None = option(None, text_map)
    rate_key: str | None = option(None, text)
    """A literal key that replaces the task's template, as are ``concurrency_key`` and
    ``fair_key``."""
    concurrency_key: str | None = option(None, text)
    fair_key: str | None = option(None, text)
    unique: str | Literal[False] | None = option(None, _unique)
    """A literal unique key, or ``False`` to store the job whatever the task's ``unique`` says."""
    dedup: str | None = option(None, text)
    """A literal dedup key: the job is skipped if another job with this key ran or is running."""
    after: tuple[str, ...] | None = None
    """Jobs that were submitted earlier, and have to succeed first. Give their handles or ids."""

    def __post_init__(self) -> None:
        if self.after is not None:
            object.__setattr__(self, "after", _job_ids(self.after) or None)
            if self.id in (self.after or ()):
                raise ConfigError(f"job {self.id} cannot wait for itself: remove it from after")
        for name, value in zip(_CHECKED, _checked_values(self), strict=True):
            if value is not None:
                _CHECKED[name].accept(self, name, value)

    @classmethod
    def of(cls, options: Mapping[str, Any]) -> Options:
        """Build options from a mapping. Raises `ConfigError`, with a suggestion, for an unknown
        name."""
        _check_names(options)
        return cls(**options)

    def changed(self, options: Mapping[str, Any]) -> Options:
        """A copy with these options instead of its own. Raises `ConfigError` like `of`."""
        _check_names(options)
        return replace(self, **options)


def _check_names(names: Iterable[str]) -> None:
    for name in names:
        if name == "connection":
            raise ConfigError(
                "no option 'connection'; give it when you submit: "
                "task.call(...).options(...).submit(connection=...)"
            )
        if name not in OPTION_NAMES:
            raise ConfigError(f"no option {name!r}{suggestion('option', name, OPTION_NAMES)}")


_CHECKED = options_of(Options)
_checked_values = attrgetter(*_CHECKED)
DURATIONS = frozenset(
    name for name, each in _CHECKED.items() if each.convert in (to_seconds, _parsed)
)
"""The options that take a duration."""
OPTION_NAMES = frozenset(f.name for f in fields(Options))
NO_OPTIONS = Options()
