"""`Schedule`: a task, its timing rule, and its misfire and overlap policies."""

from __future__ import annotations

import datetime
import hashlib
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal, Protocol, get_args, runtime_checkable

import msgspec

from taskmq.base.durations import Duration
from taskmq.base.units import OptionalSeconds, Seconds, initially, to_seconds
from taskmq.base.validation import Check, boolean, count, name_of, not_negative, one_of, optional
from taskmq.errors import ConfigError
from taskmq.jobs.options import DURATIONS

from .rules import At, Cron, Every, Rule

__all__ = ["Misfire", "Overlap", "Schedule", "at", "cron", "every"]

Misfire = Literal["run_once", "skip", "run_all"]
"""How to handle runs missed while no scheduler ran. ``run_once``: run the latest. ``skip``: run
none. ``run_all``: run each, up to the latest ``most``."""

Overlap = Literal["allow", "skip", "queue_one"]
"""How to handle a run that is due while an earlier one is unfinished. ``allow``: enqueue it.
``skip``: skip it. ``queue_one``: enqueue it unless one is already waiting."""


OWN_OPTIONS = {"id", "key", "key_ttl", "eta"}


class Schedule(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A task that runs at the times of a rule. ``name`` is unique in a store.

    ``args`` and ``kwargs`` must be JSON values; ``options`` are those of `Call.options`. ``jitter``
    delays each run by up to that many seconds, determined by the name and due time. Nothing is due
    before ``start`` or after ``end`` (aware datetimes).

    A run that would be enqueued more than ``grace`` seconds late is skipped. The default is 60 s
    with ``misfire="skip"``, and no limit otherwise.

    With ``from_last_run``, an interval counts from the previous run, or from when the schedule was
    first stored, and not from its anchor. Raises `ConfigError`.
    """

    name: str
    task: str
    rule: Rule
    args: tuple[Any, ...] = ()
    kwargs: dict[str, Any] = {}
    options: dict[str, Any] = {}
    jitter: Seconds = initially(0.0)
    start: datetime.datetime | None = None
    end: datetime.datetime | None = None
    misfire: Misfire = "run_once"
    grace: OptionalSeconds = initially(None)
    most: int = 100
    overlap: Overlap = "allow"
    from_last_run: bool = False

    def __post_init__(self) -> None:
        self._convert_durations()
        for field, check in _CHECKS.items():
            check(f"schedule {self.name!r}: {field}", getattr(self, field))
        for field in ("start", "end"):
            value = getattr(self, field)
            if value is not None and value.utcoffset() is None:
                raise ConfigError(f"schedule {self.name!r}: {field} needs a time zone")
        for option in OWN_OPTIONS & self.options.keys():
            raise ConfigError(
                f"schedule {self.name!r}: option {option!r} is set by the scheduler; remove it"
            )
        if self.from_last_run and not isinstance(self.rule, Every):
            raise ConfigError(f"schedule {self.name!r}: from_last_run is only for intervals")
        if self.start is not None and self.end is not None and self.end < self.start:
            raise ConfigError(f"schedule {self.name!r}: end is before start")

    def _convert_durations(self) -> None:
        for field in ("jitter", "grace"):
            seconds = to_seconds(f"schedule {self.name!r}: {field}", getattr(self, field))
            msgspec.structs.force_setattr(self, field, seconds)
        options: object = self.options
        if isinstance(options, Mapping):  # JSON has no timedelta
            converted = {
                name: value.total_seconds()
                for name, value in options.items()
                if name in DURATIONS and isinstance(value, datetime.timedelta)
            }
            msgspec.structs.force_setattr(self, "options", {**options, **converted})

    def next_after(self, instant: datetime.datetime) -> datetime.datetime | None:
        """The first due instant later than ``instant`` (aware), within start and end."""
        if self.start is not None and instant < self.start:
            instant = self.start - self.start.resolution
        found = self.rule.next_after(instant)
        return None if found is None or (self.end is not None and found > self.end) else found

    def after_run_at(self, instant: datetime.datetime) -> Schedule:
        """This schedule with the due times that follow a run at ``instant`` (aware)."""
        if not (self.from_last_run and isinstance(self.rule, Every)):
            return self
        return msgspec.structs.replace(self, rule=Every(self.rule.seconds, instant))

    def with_default_tz(self, tz: str | None) -> Schedule:
        """This schedule in the zone ``tz``, if it is a cron schedule that names none."""
        if not isinstance(self.rule, Cron) or self.rule.tz is not None:
            return self
        return msgspec.structs.replace(self, rule=Cron(self.rule.expression, tz))

    def delay(self, due: datetime.datetime) -> float:
        """The jitter of the run due at ``due``, from 0 to ``jitter`` seconds."""
        if not self.jitter:
            return 0.0
        text = f"{self.name} {due.astimezone(datetime.timezone.utc).isoformat()}"
        digest = hashlib.blake2b(text.encode(), digest_size=8).digest()
        return int.from_bytes(digest, "big") / 2**64 * self.jitter


@runtime_checkable
class _Task(Protocol):
    """A `taskmq.Task`, which this layer cannot import."""

    @property
    def name(self) -> str: ...


def cron(
    task: str | _Task,
    expression: str,
    *,
    tz: str | datetime.tzinfo | None = None,
    days: Literal["or", "and"] = "or",
    **fields: Any,
) -> Schedule:
    """A schedule by a cron expression in a zone; see `Cron` and, for ``fields``, `Schedule`.
    ``tz`` defaults to the app's ``timezone``. With ``days="and"``, day of month and day of week
    must both match.

    >>> app.schedule(cron("shop.report", "0 9 * * mon-fri", tz="Europe/Paris"))
    """
    one_of("or", "and")("days", days)
    given: object = expression
    if not isinstance(given, str):
        raise ConfigError(f'cron takes the task first, then text such as "0 9 * * *": {given!r}')
    parts = expression.split()
    if days == "and" and len(parts) == 5 and not parts[4].startswith(("*", "+")):
        expression = " ".join([*parts[:4], f"+{parts[4]}"])
    return _schedule(task, Cron(expression, None if tz is None else _zone_name(tz)), fields)


def _zone_name(tz: str | datetime.tzinfo) -> str:
    """A zone is stored by its name. `Cron` refuses one without a name, such as a fixed offset."""
    return "UTC" if tz == datetime.timezone.utc else str(tz)


def every(
    task: str | _Task, *, seconds: Duration, anchor: datetime.datetime | None = None, **fields: Any
) -> Schedule:
    """A schedule by elapsed time; see `Every`.

    >>> app.schedule(every("shop.clean_up", seconds=300, overlap="skip"))
    """
    rule = Every(seconds) if anchor is None else Every(seconds, anchor)
    return _schedule(task, rule, fields)


def at(task: str | _Task, instant: datetime.datetime, **fields: Any) -> Schedule:
    """A schedule of a single run; see `At`. It needs a ``name`` of its own.

    >>> from datetime import datetime, timezone
    >>> app.schedule(at("shop.close", datetime(2030, 1, 1, tzinfo=timezone.utc), name="the end"))
    """
    return _schedule(task, At(instant), fields)


def _schedule(task: str | _Task, rule: Rule, fields: Mapping[str, Any]) -> Schedule:
    if isinstance(task, _Task):
        task = task.name
    if not isinstance(task, str):
        raise ConfigError(f"a schedule needs a task or a task's name, got {task!r}")
    known: Callable[..., Schedule] = Schedule
    values = {"name": task, **fields}
    values["args"] = tuple(values.get("args", ()))
    try:
        return known(task=task, rule=rule, **values)
    except TypeError as error:
        raise ConfigError(f"schedule of {task!r}: {error}") from None


def _json(name: str, value: object) -> None:
    try:
        msgspec.json.encode(value)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise ConfigError(f"{name} must be JSON: {error}") from None


def _keywords(name: str, value: object) -> None:
    if not isinstance(value, Mapping) or not all(isinstance(key, str) for key in value):
        raise ConfigError(f"{name} must be a dict with str keys, got {value!r}")
    _json(name, value)


def _arguments(name: str, value: object) -> None:
    if not isinstance(value, Sequence) or isinstance(value, (str, bytes)):
        raise ConfigError(f"{name} must be a list, got {value!r}")
    _json(name, value)


_CHECKS: dict[str, Check] = {
    "name": name_of,
    "task": name_of,
    "args": _arguments,
    "kwargs": _keywords,
    "options": _keywords,
    "jitter": not_negative,
    "misfire": one_of(*get_args(Misfire)),
    "grace": optional(not_negative),
    "most": count,
    "from_last_run": boolean,
    "overlap": one_of(*get_args(Overlap)),
}
