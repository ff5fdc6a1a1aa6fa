"""The overview, queue and worker pages."""

from __future__ import annotations

from typing import Any

from msgspec.structs import asdict

from taskmq.base.units import parse_duration
from taskmq.errors import ConfigError
from taskmq.records import QueueStats, WorkerRecord
from taskmq.web.context import Context, Fields

from . import observed
from .tasks import RANGES as STORED_RANGES
from .tasks import history_of

__all__ = ["overview", "queues", "workers"]

SAMPLED_RANGES = ("1m", "5m", "15m")
"""These show the dashboard's own samples, which are finer than the stored history."""
COUNTS = (*QueueStats(queue="").counts(), "scheduled")


def overview(context: Context, fields: Fields) -> dict[str, Any]:
    name = fields.text("range") or "5m"
    ranges = [*SAMPLED_RANGES, *STORED_RANGES]
    if name not in ranges:
        raise ConfigError(f"range must be one of {', '.join(ranges)}, got {name!r}")
    found = queues(context, fields)
    now = context.app._runtime.clock.now()
    live = context.sampler.snapshot().live_workers
    counts = {count: [queue[count] for queue in found["queues"]] for count in COUNTS}
    totals = {count: None if None in each else sum(each) for count, each in counts.items()}
    totals |= {"workers": len(live), "slots": sum(worker.concurrency for worker in live)}
    if context.job_monitor is not None:
        totals |= observed.totals(context.job_monitor, now)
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
    live = snapshot.live_workers
    names = {*stats, *paused, *(name for worker in live for name in worker.queues)}
    names.update(task.policy.queue for task in context.app.tasks if task.policy.queue)
    if context.sampler.monitor is not None:
        names |= context.sampler.monitor.source.queues()
    rows = [
        {
            **asdict(depth := stats.get(name) or QueueStats(queue=name)),
            "scheduled": depth.scheduled,
            "paused": paused.get(name),
            "workers": sum(name in worker.queues for worker in live),
        }
        for name in sorted(names)
    ]
    if context.job_monitor is not None:
        now = context.app._runtime.clock.now()
        observed.correct_queue_rows(context.job_monitor, rows, snapshot, now)
    return {"queues": rows, "sampled_at": snapshot.at}


def workers(context: Context, fields: Fields) -> dict[str, Any]:
    now = context.app._runtime.clock.now()
    found = context.app.transport.workers()
    rows = {worker.id: _worker_row(worker, now) for worker in found}
    if context.sampler.monitor is not None:
        for row in observed.worker_rows(context.sampler.monitor, now):
            known = rows.get(row["id"])
            is_shown = not row["stale"] or context.job_monitor is not None
            if is_shown and (known is None or known["stale"]):
                rows[row["id"]] = row
    return {"workers": list(rows.values())}


def _worker_row(worker: WorkerRecord, now: float) -> dict[str, Any]:
    """A stale worker lists no jobs: other workers may have taken them over."""
    meta, is_stale = dict(worker.meta), worker.is_stale(now)
    jobs = meta.pop("jobs", [])
    return {**asdict(worker), "meta": meta, "stale": is_stale, "jobs": [] if is_stale else jobs}
