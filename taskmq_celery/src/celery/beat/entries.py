"""Schedule entries."""

from __future__ import annotations

import datetime
from collections.abc import Callable, Iterator, Mapping
from functools import total_ordering
from typing import TYPE_CHECKING, Any, NamedTuple

from kombu.utils.functional import reprcall

from celery._state import get_current_app
from celery.schedules import maybe_schedule

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("BeatLazyFunc", "ScheduleEntry", "SchedulingError", "event_t")

EDITABLE_FIELDS = ("task", "args", "kwargs", "options", "schedule")


class SchedulingError(Exception):
    """A task that was due could not be sent."""


class BeatLazyFunc:
    """An argument that is evaluated each time the task is due.

    >>> app.conf.beat_schedule = {"report": {
    ...     "task": "report", "schedule": 3600.0, "args": (BeatLazyFunc(datetime.date.today),)}}
    """

    def __init__(self, func: Callable[..., Any], *args: Any, **kwargs: Any) -> None:
        self._func = func
        self._func_params = {"args": args, "kwargs": kwargs}

    def __call__(self) -> Any:
        return self.delay()

    def delay(self) -> Any:
        """Evaluate the argument."""
        given: Any = self._func_params
        return self._func(*given["args"], **given["kwargs"])


def _evaluate_entry_args(entry_args: Any) -> list[Any]:
    return [each() if isinstance(each, BeatLazyFunc) else each for each in entry_args or ()]


def _evaluate_entry_kwargs(entry_kwargs: Mapping[str, Any] | None) -> dict[str, Any]:
    return {
        name: each() if isinstance(each, BeatLazyFunc) else each
        for name, each in (entry_kwargs or {}).items()
    }


class event_t(NamedTuple):  # noqa: N801  # Celery's name
    """A heap item. ``time`` is when to check the entry, in epoch seconds."""

    time: float
    priority: int
    entry: Any


@total_ordering
class ScheduleEntry:
    """A periodic task.

    ``schedule`` is a schedule, seconds or a ``timedelta``; ``options`` are passed to
    ``apply_async``. A run does not modify the entry: `next` returns its replacement.
    """

    name: Any = None
    schedule: Any = None
    args: Any = None
    kwargs: Any = None
    options: Any = None
    last_run_at: Any = None
    total_run_count = 0
    _edits = 0
    """Counts the changes to the editable fields of all entries, so that a scheduler need not
    compare its entries at each tick."""

    def __init__(
        self,
        name: str | None = None,
        task: str | None = None,
        last_run_at: datetime.datetime | None = None,
        total_run_count: int | None = None,
        schedule: Any = None,
        args: Any = (),
        kwargs: Mapping[str, Any] | None = None,
        options: Mapping[str, Any] | None = None,
        relative: bool = False,
        app: Celery | None = None,
    ) -> None:
        self.app = app or get_current_app()
        self.name, self.task = name, task
        self.args, self.kwargs, self.options = args, kwargs or {}, options or {}
        if schedule is not None:
            schedule = maybe_schedule(schedule, relative, app=self.app)
        self.schedule = schedule
        self.last_run_at = last_run_at or self.default_now()
        self.total_run_count = total_run_count or 0

    def default_now(self) -> datetime.datetime:
        """The current time, by the clock of the schedule."""
        now: datetime.datetime = self.schedule.now() if self.schedule else self.app.now()
        return now

    _default_now = default_now

    def is_due(self) -> Any:
        """Whether the entry is due, and the seconds until the next check."""
        return self.schedule.is_due(self.last_run_at)

    def next(self, last_run_at: datetime.datetime | None = None) -> ScheduleEntry:
        """The entry as it is after a run now, or at ``last_run_at``."""
        changed = {
            "last_run_at": last_run_at or self.default_now(),
            "total_run_count": self.total_run_count + 1,
        }
        return type(self)(**{**dict(self), **changed})

    __next__ = _next_instance = next

    def update(self, other: ScheduleEntry) -> None:
        """Copy the editable fields from ``other``, and keep the run history."""
        if any(getattr(self, name) != getattr(other, name) for name in EDITABLE_FIELDS):
            ScheduleEntry._edits += 1
        vars(self).update({name: getattr(other, name) for name in EDITABLE_FIELDS})

    def editable_fields_equal(self, other: ScheduleEntry) -> bool:
        """Whether both entries have the same task, arguments, options and schedule."""
        return all(getattr(self, name) == getattr(other, name) for name in EDITABLE_FIELDS)

    def __setattr__(self, name: str, value: Any) -> None:
        if name in EDITABLE_FIELDS and vars(self).get(name, value) is not value:
            ScheduleEntry._edits += 1
        super().__setattr__(name, value)

    def __iter__(self) -> Iterator[tuple[str, Any]]:
        return iter(vars(self).items())

    def __repr__(self) -> str:
        call = reprcall(self.task, self.args or (), self.kwargs or {})
        return f"<{type(self).__name__}: {self.name} {call} {self.schedule}>"

    def __reduce__(self) -> tuple[Any, ...]:
        history = (self.name, self.task, self.last_run_at, self.total_run_count)
        return type(self), (*history, self.schedule, self.args, self.kwargs, self.options)

    def __lt__(self, other: object) -> bool:
        # Any order will do: heaps compare entries that are due at the same time.
        if isinstance(other, ScheduleEntry):
            return id(self) < id(other)
        return NotImplemented

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ScheduleEntry) and self.editable_fields_equal(other)

    __hash__ = None  # type: ignore[assignment]  # entries are mutable


# Schedule files refer to these classes by Celery's module name.
ScheduleEntry.__module__ = BeatLazyFunc.__module__ = SchedulingError.__module__ = "celery.beat"
