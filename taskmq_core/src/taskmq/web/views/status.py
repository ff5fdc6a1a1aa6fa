"""The overview, queue and worker pages."""

from __future__ import annotations

from typing import Any

from msgspec.structs import asdict

from taskmq.errors import ConfigError
from taskmq.records import QueueStats
from taskmq.web.context import Context, Fields

__all__ = ["overview", "queues", "workers"]

RANGES = {"1m": 60.0, "5m": 300.0, "15m": 900.0, "1h": 3600.0}
COUNTS = ("ready", "running", "delayed", "waiting", "held", "dead")


def overview(context: Context, fields: Fields) -> dict[str, Any]:
    name = fields.text("range") or "5m"
    if name not in RANGES:
        raise ConfigError(f"range must be one of {', '.join(RANGES)}, got {name!r}")
    found = queues(context, fields)
    now = context.app.clock.now()
    live = context.sampler.snapshot().live_workers
    totals = {count: sum(queue[count] for queue in found["queues"]) for count in COUNTS}
    return {
        **found,
        "totals": {**totals, "workers": len(live), "slots": sum(w.concurrency for w in live)},
        "range": name,
        "ranges": RANGES,
        "points": context.sampler.points(now - RANGES[name]),
    }


def queues(context: Context, fields: Fields) -> dict[str, Any]:
    paused = {pause.queue: pause for pause in context.app.paused()}
    snapshot = context.sampler.snapshot()
    stats = {each.queue: each for each in snapshot.queues}
    live = snapshot.live_workers
    names = {*stats, *paused, *(name for worker in live for name in worker.queues)}
    names.update(task.policy.queue for task in context.app.tasks if task.policy.queue)
    rows = [
        {
            **asdict(stats.get(name) or QueueStats(queue=name)),
            "paused": paused.get(name),
            "workers": sum(name in worker.queues for worker in live),
        }
        for name in sorted(names)
    ]
    return {"queues": rows, "sampled_at": snapshot.at}


def workers(context: Context, fields: Fields) -> dict[str, Any]:
    now = context.app.clock.now()
    found = context.app.transport.workers()
    return {"workers": [{**asdict(worker), "stale": worker.is_stale(now)} for worker in found]}
