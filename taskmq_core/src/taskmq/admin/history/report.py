"""Add up the stored periods of a time range: by task, by error type and over time."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass

import msgspec

from taskmq.errors import ConfigError
from taskmq.transport import Documents

from .documents import Stored, read
from .figures import Figures
from .periods import DAY, HOUR, MINUTE, Period, Tier, cover

__all__ = [
    "SORT_KEYS",
    "ErrorSummary",
    "Point",
    "Report",
    "Summary",
    "TaskSummary",
    "Window",
    "daily_totals",
    "queue_rates",
    "report_of",
    "series_of",
]

LONGEST = 30 * DAY.seconds
MAX_POINTS = 360
MAX_ERROR_TYPES = 50
INTERNAL_TASKS = ("taskmq.collect", "taskmq_celery.errbacks", "taskmq_celery.member")
"""Tasks that only connect the steps of a workflow. A list shows them if they have errors."""
SORT_KEYS = ("total_time", "attempts", "failure_share", "p50", "p95", "wait_p95", "task")


@dataclass(frozen=True)
class Window:
    """Whole periods of one tier, from ``start`` to ``end``. The last may still be running."""

    tier: Tier
    start: int
    end: int
    now: float

    @classmethod
    def of(cls, seconds: float, now: float, until: float | None = None) -> Window:
        """About ``seconds`` up to ``until``, in the finest tier that fits. Raises `ConfigError`."""
        if not MINUTE.seconds <= seconds <= LONGEST:
            raise ConfigError("the history covers ranges from 1m to 30d")
        until = now if until is None else min(max(until - 1, 0), now)
        fitting = (
            tier
            for tier in (MINUTE, HOUR)
            if seconds <= MAX_POINTS * tier.seconds and tier.keeps(until - seconds, now)
        )
        tier = next(fitting, DAY)
        end = tier.period(until).end
        return cls(tier, end - math.ceil(seconds / tier.seconds) * tier.seconds, end, now)

    def periods(self) -> list[Period]:
        return [Period(self.tier, each) for each in range(self.start, self.end, self.tier.seconds)]


class Summary(msgspec.Struct, frozen=True, kw_only=True):
    """``rate`` is attempts per minute. ``failure_share`` is the part of the attempts that failed,
    were retried or were lost. Times are seconds, and ``None`` if nothing was measured."""

    attempts: int
    succeeded: int
    failed: int
    retried: int
    lost: int
    cancelled: int
    rate: float
    failure_share: float
    p50: float | None
    p95: float | None
    total_time: float
    wait_p50: float | None
    wait_p95: float | None


class TaskSummary(Summary, frozen=True, kw_only=True):
    task: str
    queues: list[str]


class Point(Summary, frozen=True, kw_only=True):
    """The period that starts at ``at``."""

    at: int


class ErrorSummary(msgspec.Struct, frozen=True, kw_only=True):
    task: str
    error: str
    count: int
    first_at: float
    last_at: float


@dataclass(frozen=True)
class Report:
    """``errors`` are ordered by their last occurrence, the newest first."""

    total: Summary
    tasks: list[TaskSummary]
    errors: list[ErrorSummary]


def report_of(
    store: Documents,
    window: Window,
    *,
    task: str | None = None,
    queue: str | None = None,
    sort: str = SORT_KEYS[0],
    observed: Documents | None = None,
) -> Report:
    """Tasks are ordered by name, or by the largest value of ``sort``. ``observed`` is the history
    of further workers. Raises `ConfigError` and `TransportError`."""
    if sort not in SORT_KEYS:
        raise ConfigError(f"sort must be one of {', '.join(SORT_KEYS)}, got {sort!r}")
    by_task: dict[str, Figures] = defaultdict(Figures)
    queues: dict[str, set[str]] = defaultdict(set)
    for _, stored in _read(store, observed, cover(window.start, window.end, window.now)):
        for name, queue_name, figures in _matching(stored, task, queue):
            _qualify_errors(figures, by_task[name])
            by_task[name].add(figures, max_errors=MAX_ERROR_TYPES)
            queues[name].add(queue_name)
    seconds, total = min(window.end, window.now) - window.start, Figures()
    tasks, errors = [], []
    for name, figures in sorted(by_task.items()):
        total.add(figures)
        if task is None and name in INTERNAL_TASKS and not figures.errors:
            continue
        fields = msgspec.structs.asdict(_summary(figures, seconds))
        tasks.append(TaskSummary(task=name, queues=sorted(queues[name]), **fields))
        errors += [
            ErrorSummary(task=name, error=kind, **msgspec.structs.asdict(group))
            for kind, group in figures.errors.items()
        ]
    if sort != "task":
        tasks.sort(key=lambda each: -(msgspec.structs.asdict(each)[sort] or 0))
    return Report(_summary(total, seconds), tasks, sorted(errors, key=lambda each: -each.last_at))


def queue_rates(store: Documents, window: Window) -> dict[str, float]:
    """Attempts per second of each queue that has any. Raises `TransportError`."""
    attempts: dict[str, int] = defaultdict(int)
    for stored in read(store, cover(window.start, window.end, window.now)).values():
        for _, queue, figures in _matching(stored, None, None):
            attempts[queue] += figures.attempts
    seconds = min(window.end, window.now) - window.start
    return {queue: count / seconds for queue, count in attempts.items()}


def daily_totals(store: Documents, now: float) -> dict[int, Figures]:
    """The totals of all tasks by the start of each day, for the days in which a worker may be
    writing now. Raises `TransportError`."""
    days = [DAY.period(now + offset * DAY.seconds) for offset in (-1, 0, 1)]
    return {day.start: stored.header.total for day, stored in read(store, days).items()}


def series_of(
    store: Documents,
    window: Window,
    *,
    task: str | None = None,
    queue: str | None = None,
    observed: Documents | None = None,
) -> list[Point]:
    """One point for each period of the window. Raises `TransportError`."""
    totals, points = {period: Figures() for period in window.periods()}, []
    for period, stored in _read(store, observed, window.periods()):
        if task is None and queue is None:
            totals[period].add(stored.header.total)
        else:
            for _, _, each in _matching(stored, task, queue):
                totals[period].add(each)
    for period, figures in totals.items():
        summary = _summary(figures, min(period.end, window.now) - period.start)
        points.append(Point(at=period.start, **msgspec.structs.asdict(summary)))
    return points


def _read(
    store: Documents, observed: Documents | None, periods: list[Period]
) -> Iterator[tuple[Period, Stored]]:
    yield from read(store, periods).items()
    if observed is not None:
        yield from read(observed, periods).items()


def _qualify_errors(figures: Figures, known: Figures) -> None:
    """Events name an error without its module. It joins the only known type of that name."""
    for kind in [each for each in figures.errors if "." not in each]:
        matches = [each for each in known.errors if each.endswith(f".{kind}")]
        if len(matches) == 1:
            figures.add_errors(matches[0], figures.errors.pop(kind))


def _matching(
    stored: Stored, task: str | None, queue: str | None
) -> Iterator[tuple[str, str, Figures]]:
    for name, queues in stored.rows(task).items():
        for queue_name, figures in queues.items():
            if queue in (None, queue_name):
                yield name, queue_name, figures


def _summary(figures: Figures, seconds: float) -> Summary:
    attempts = figures.attempts
    return Summary(
        attempts=attempts,
        succeeded=figures.succeeded,
        failed=figures.failed,
        retried=figures.retried,
        lost=figures.lost,
        cancelled=figures.cancelled,
        rate=60 * attempts / max(seconds, MINUTE.seconds),
        failure_share=(figures.failed + figures.retried + figures.lost) / max(attempts, 1),
        p50=figures.run.quantile(0.5),
        p95=figures.run.quantile(0.95),
        total_time=figures.run.total,
        wait_p50=figures.wait.quantile(0.5),
        wait_p95=figures.wait.quantile(0.95),
    )
