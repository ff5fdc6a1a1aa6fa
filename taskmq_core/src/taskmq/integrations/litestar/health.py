"""The health of the store and its queues, the same for web and worker deployments."""

from __future__ import annotations

from dataclasses import dataclass

from taskmq import App, TransportError
from taskmq.base.urls import without_passwords
from taskmq.records import QueueStats

__all__ = ["QueueHealth", "QueueStatus", "health_of"]


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueStatus:
    """The number of jobs of one queue in each state, and the workers that consume it."""

    ready: int
    running: int
    delayed: int
    dead: int
    lag: float
    """Seconds that the oldest ready job has waited."""
    workers: int
    """Workers with a recent heartbeat."""
    paused: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueHealth:
    """``healthy`` says whether the store answered. If it did not, ``error`` says why."""

    healthy: bool
    queues: dict[str, QueueStatus]
    error: str | None = None


def health_of(app: App) -> QueueHealth:
    """Ask the store. Blocks; an outage is reported, not raised."""
    try:
        stats = {each.queue: each for each in app.transport.stats()}
        workers = app.transport.workers()
        paused = {each.queue for each in app.paused()}
    except TransportError as error:
        return QueueHealth(healthy=False, queues={}, error=without_passwords(str(error)))
    now = app._runtime.clock.now()
    consumed = [queue for each in workers if not each.is_stale(now) for queue in each.queues]

    def status(found: QueueStats) -> QueueStatus:
        oldest = found.oldest_ready_at
        return QueueStatus(
            ready=found.ready,
            running=found.running,
            delayed=found.delayed,
            dead=found.dead,
            lag=0.0 if oldest is None else max(0.0, now - oldest),
            workers=consumed.count(found.queue),
            paused=found.queue in paused,
        )

    names = sorted({*app.queues(), *stats, *consumed})
    queues = {name: status(stats.get(name) or QueueStats(queue=name)) for name in names}
    return QueueHealth(healthy=True, queues=queues)
