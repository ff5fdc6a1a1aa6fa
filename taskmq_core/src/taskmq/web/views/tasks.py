"""The stored history: the table of tasks, and the page of one task."""

from __future__ import annotations

from typing import Any

from taskmq.admin.history.periods import MINUTE
from taskmq.admin.history.report import SORT_KEYS, Window, report_of, series_of
from taskmq.base.units import parse_duration
from taskmq.errors import ConfigError
from taskmq.web.context import Context, Fields

__all__ = ["RANGES", "history_of", "task", "tasks", "tasks_with_series"]

RANGES = ("1h", "6h", "24h", "7d", "30d")
MAX_ERROR_GROUPS = 100


def tasks(context: Context, fields: Fields) -> dict[str, Any]:
    return history_of(context, fields, None, with_series=False)


def tasks_with_series(context: Context, fields: Fields) -> dict[str, Any]:
    return history_of(context, fields, None)


def task(context: Context, fields: Fields) -> dict[str, Any]:
    name = fields.required("name")
    return {**history_of(context, fields, name), "name": name}


def history_of(
    context: Context, fields: Fields, name: str | None, *, with_series: bool = True
) -> dict[str, Any]:
    """The figures of the range that ``fields`` ask for: of one task, or of all."""
    store, now = context.history, context.app._runtime.clock.now()
    length, sort = fields.text("range") or "24h", fields.text("sort") or SORT_KEYS[0]
    if length not in RANGES:
        raise ConfigError(f"range must be one of {', '.join(RANGES)}, got {length!r}")
    values = {"range": length, "ranges": RANGES, "sort": sort, "has_history": store is not None}
    if store is None:
        return values
    until = fields.instant("until", now)
    window = Window.of(_covered(context, parse_duration(length), until or now), now, until)
    queue = fields.text("queue") or None
    monitor = context.sampler.monitor
    observed = None if monitor is None or context.job_monitor else monitor.state.history
    report = report_of(store, window, task=name, queue=queue, sort=sort, observed=observed)
    series = (
        series_of(store, window, task=name, queue=queue, observed=observed) if with_series else []
    )
    outside = (
        [] if observed is None else context.sampler.fleet(context.sampler.snapshot()).outside()
    )
    return {
        **values,
        "start": window.start,
        "end": window.end,
        "step": window.tier.seconds,
        "total": report.total,
        "tasks": report.tasks,
        "errors": report.errors[:MAX_ERROR_GROUPS],
        "series": series,
        "outside_workers": outside,
    }


def _covered(context: Context, seconds: float, until: float) -> float:
    """Shorten a range to the time since events began, so that no chart shows zeros before it."""
    if (monitor := context.job_monitor) is None:
        return seconds
    since = MINUTE.period(monitor.coverage().since or until).start
    return min(seconds, max(MINUTE.period(until - 1).end - since, MINUTE.seconds))
