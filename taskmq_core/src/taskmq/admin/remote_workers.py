"""Workers that do not register in a store, as their heartbeats and replies describe them."""

from __future__ import annotations

import time

import msgspec

from taskmq.records import WorkerRecord, stale_after
from taskmq.transport.event_source import EventSource, WorkerEvent

__all__ = ["ObservedWorker", "replying_workers"]

REPORTED = ("pid", "pool", "concurrency", "queues", "running", "processed", "heartbeat_interval")
DELAY = 10.0
"""Seconds within which an event or a reply is expected to arrive."""
REPLY_TIMEOUT = 1.0
"""Seconds. The number of workers is unknown, so the whole time is spent."""


class ObservedWorker(msgspec.Struct, kw_only=True):
    """The fields of a `WorkerRecord`, with ``None`` for the unknown. Instants are local."""

    id: str
    heartbeat_at: float
    heartbeat_interval: float = 2.0
    pid: int | None = None
    pool: str | None = None
    concurrency: int | None = None
    queues: tuple[str, ...] | None = None
    running: int | None = None
    processed: int | None = None
    started_at: float | None = None
    sends_job_events: bool = False
    job_event_at: float = 0.0
    processed_at: float = 0.0
    """When ``processed`` was reported."""
    started_jobs: int = 0
    """Counted from events, for a worker that reports no ``processed``."""
    has_heartbeats: bool = False
    lists_jobs: bool = False
    """Whether it has replied with its running jobs."""

    def update(self, event: WorkerEvent, now: float) -> None:
        has_worked = (event.processed or 0) > (self.processed or 0) and self.processed is not None
        if has_worked and not self.running and self.job_event_at < self.processed_at - DELAY:
            self.sends_job_events = False
        is_heartbeat = event.heartbeat_interval is not None
        self.has_heartbeats |= is_heartbeat and event.processed is not None
        reported = {k: v for k, v in msgspec.structs.asdict(event).items() if v is not None}
        if self.has_heartbeats and not is_heartbeat:
            reported.pop("processed", None)  # replies count differently, which would skew the rate
        for name in reported.keys() & REPORTED:
            setattr(self, name, reported[name])
        if "processed" in reported:
            self.processed_at = now
        if event.uptime is not None and abs(now - event.uptime - (self.started_at or 0)) > DELAY:
            self.started_at = now - event.uptime
        if event.sends_job_events:
            self.note_job_event(now)
        self.lists_jobs |= event.jobs is not None
        self.heartbeat_at = now

    def note_job_event(self, now: float) -> None:
        self.sends_job_events, self.job_event_at, self.heartbeat_at = True, now, now

    def is_silent(self, now: float) -> bool:
        """Whether its reports are overdue, as when real Celery's solo pool runs a task."""
        return now - self.heartbeat_at > (
            2 * self.heartbeat_interval if self.has_heartbeats else DELAY
        )

    def is_stale(self, now: float) -> bool:
        """As `WorkerRecord.is_stale`."""
        return now - self.heartbeat_at > stale_after(self.heartbeat_interval)

    def record(self) -> WorkerRecord:
        """For the sampler, which measures throughput between two values of ``processed``."""
        return WorkerRecord(
            id=self.id,
            queues=self.queues or (),
            pool=self.pool or "",
            concurrency=self.concurrency or 0,
            started_at=float(self.processed is None),  # a change of counter is a new run
            heartbeat_at=self.processed_at or self.heartbeat_at,
            heartbeat_interval=self.heartbeat_interval,
            pid=self.pid or 0,
            running=self.running or 0,
            processed=self.started_jobs if self.processed is None else self.processed,
        )


def replying_workers(source: EventSource, now: float) -> list[WorkerRecord]:
    """The workers that answer a broadcast in time. Raises `TransportError`."""
    workers: dict[str, ObservedWorker] = {}
    with source.subscribe(job_events=False) as subscription:
        subscription.request_reports()
        deadline = time.monotonic() + REPLY_TIMEOUT
        while (left := deadline - time.monotonic()) > 0:
            for update in subscription.receive(left):
                if isinstance(update, WorkerEvent) and not update.has_stopped:
                    new = ObservedWorker(id=update.worker, heartbeat_at=now)
                    workers.setdefault(update.worker, new).update(update, now)
    return [
        msgspec.structs.replace(
            worker.record(), started_at=worker.started_at or now, heartbeat_interval=REPLY_TIMEOUT
        )
        for _, worker in sorted(workers.items())
    ]
