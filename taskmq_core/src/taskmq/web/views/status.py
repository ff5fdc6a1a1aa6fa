"""The overview, queue and worker pages."""

from __future__ import annotations

from typing import Any

from taskmq.admin.worker_states import worker_row
from taskmq.base.units import parse_duration
from taskmq.errors import ConfigError
from taskmq.records import QueueStats
from taskmq.web.context import Context, Fields

from . import observed
from .tasks import RANGES as STORED_RANGES
from .tasks import history_of

__all__ = ["overview", "queues", "workers"]

SAMPLED_RANGES = ("1m", "5m", "15m")
"""These show the dashboard's own samples, which are finer than the stored history."""
COUNTS = (*QueueStats(queue="").counts(), "scheduled", "reserved")


def overview(context: Context, fields: Fields) -> dict[str, Any]:
    name = fields.text("range") or "5m"
    ranges = [*SAMPLED_RANGES, *STORED_RANGES]
    if name not in ranges:
        raise ConfigError(f"range must be one of {', '.join(ranges)}, got {name!r}")
    found = queues(context, fields)
    now = context.app._runtime.clock.now()
    snapshot = context.sampler.snapshot()
    counts = {count: [queue[count] for queue in found["queues"]] for count in COUNTS}
    totals = {count: None if None in each else sum(each) for count, each in counts.items()}
    totals |= context.sampler.fleet(snapshot).totals(snapshot.queues)
    if context.job_monitor is not None:
        totals["failed"] = observed.failed_total(context.job_monitor)
    return {
        **(history_of(context, fields, None) if name in STORED_RANGES else {}),
        **found,
        "totals": totals,
        "range": name,
        "ranges": {each: parse_duration(each) for each in ranges},
        "points": context.sampler.points(now - parse_duration(name)),
    }


def queues(context: Context, fields: Fields) -> dict[str, Any]:
    paused = {pause.queue: pause for pause in context.app.paused()}
    snapshot = context.sampler.snapshot()
    stats = {each.queue: each for each in snapshot.queues}
    fleet = context.sampler.fleet(snapshot)
    names = {*stats, *paused, *fleet.queues()}
    names.update(task.policy.queue for task in context.app.tasks if task.policy.queue)
    if context.sampler.monitor is not None:
        names |= context.sampler.monitor.source.queues()
    rows = [
        fleet.row(stats.get(name) or QueueStats(queue=name), paused.get(name))
        for name in sorted(names)
    ]
    if not snapshot.has_depths:
        rows = [row | {"ready": None, "dead": None} for row in rows]
    return {"queues": rows, "sampled_at": snapshot.at, "outside_workers": fleet.outside()}


def workers(context: Context, fields: Fields) -> dict[str, Any]:
    found = context.sampler.workers(context.app.transport.workers())
    now = context.app._runtime.clock.now()
    return {"workers": [worker_row(worker, now) for worker in found]}
