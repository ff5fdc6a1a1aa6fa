"""Workers that do not register in a store, as their heartbeats and replies describe them."""

from __future__ import annotations

import time
from collections.abc import Collection, Sequence
from contextlib import suppress

import msgspec

from taskmq.errors import TransportError
from taskmq.records import WorkerRecord, stale_after
from taskmq.transport import Transport
from taskmq.transport.event_source import UNKNOWN, EventSource, WorkerEvent, event_source_of

from .process_liveness import has_exited_here
from .worker_states import ListedJob, is_gone

__all__ = ["ObservedWorker", "merged_workers", "with_replying_workers"]

REPORTED = (
    "pid",
    "pool",
    "concurrency",
    "queues",
    "tasks",
    "throttled",
    "running",
    "processed",
    "heartbeat_interval",
)
MAX_LISTED_JOBS = 100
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
    tasks: dict[str, str] | None = None
    throttled: tuple[str, ...] = ()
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
        return msgspec.structs.replace(
            self.report(self.heartbeat_at),
            started_at=float(self.processed is None),  # a change of counter is a new run
            heartbeat_at=self.processed_at or self.heartbeat_at,
            processed=self.started_jobs if self.processed is None else self.processed,
        )

    def report(
        self, now: float, jobs: Sequence[ListedJob] = (), throttled: Collection[str] = ()
    ) -> WorkerRecord:
        """``jobs`` are those that it is running. See `WorkerDetails` for the rest of ``meta``."""
        running = len(jobs) if self.lists_jobs and self.sends_job_events else self.running
        is_listed = self.lists_jobs or self.sends_job_events
        if self.is_silent(now) and not jobs:
            running, is_listed = None, False
        known = {**msgspec.structs.asdict(self), "running": running, "jobs": is_listed or None}
        meta = {
            "registered": False,
            "silent": self.is_silent(now),
            "has_heartbeats": self.has_heartbeats,
            "unknown": [name for name, value in known.items() if value is None],
            "jobs": msgspec.to_builtins([_placed(each) for each in jobs[:MAX_LISTED_JOBS]]),
            "throttled": sorted({*self.throttled, *throttled}),
            "task_rates": {task: rate for task, rate in (self.tasks or {}).items() if rate},
        }
        return WorkerRecord(
            id=self.id,
            queues=self.queues or (),
            pool=self.pool or "",
            concurrency=self.concurrency or 0,
            started_at=self.started_at or 0.0,
            heartbeat_at=self.heartbeat_at,
            heartbeat_interval=self.heartbeat_interval,
            pid=self.pid or 0,
            running=running or 0,
            processed=self.processed or 0,
            tasks=tuple(self.tasks or ()),
            meta=meta,
        )


def _placed(job: ListedJob) -> ListedJob:
    return msgspec.structs.replace(job, queue="") if job.queue == UNKNOWN else job


def merged_workers(
    registered: Sequence[WorkerRecord],
    observed: Sequence[WorkerRecord],
    now: float,
    *,
    is_listening: bool = False,
) -> list[WorkerRecord]:
    """Each worker once. A live entry in the store says more than events do. But an idle worker
    rarely renews it, so a caller that ``is_listening`` to events sees its silence sooner."""
    workers = {each.id: each for each in registered}
    for seen in observed:
        entry = workers.get(seen.id)
        if entry is None or (is_gone(entry, now) and _has_replaced(seen, entry)):
            workers[seen.id] = seen
        elif is_listening and seen.meta["has_heartbeats"] and seen.is_stale(now):
            meta = {**entry.meta, "silent": entry.heartbeat_at <= seen.heartbeat_at + DELAY}
            workers[seen.id] = msgspec.structs.replace(entry, meta=meta)
    return list(workers.values())


def _has_replaced(seen: WorkerRecord, entry: WorkerRecord) -> bool:
    """Whether the events are those of a later process, or of one that cannot reach the store."""
    if has_exited_here(entry) and seen.pid == entry.pid:
        return False
    return seen.heartbeat_at > entry.heartbeat_at


def with_replying_workers(
    transport: Transport, registered: Sequence[WorkerRecord], now: float
) -> list[WorkerRecord] | None:
    """Adds the workers that answer a broadcast. ``None`` if the broker carries none or is down."""
    source = event_source_of(transport)
    if source is not None and source.can_broadcast:
        with suppress(TransportError):
            return merged_workers(registered, _replying_workers(source, now), now)
    return None


def _replying_workers(source: EventSource, now: float) -> list[WorkerRecord]:
    """The workers that answer a broadcast in time. Raises `TransportError`."""
    workers: dict[str, ObservedWorker] = {}
    jobs: dict[str, list[ListedJob]] = {}
    with source.subscribe(job_events=False) as subscription:
        subscription.request_reports()
        deadline = time.monotonic() + REPLY_TIMEOUT
        while (left := deadline - time.monotonic()) > 0:
            for update in subscription.receive(left):
                if isinstance(update, WorkerEvent) and not update.has_stopped:
                    new = ObservedWorker(id=update.worker, heartbeat_at=now)
                    workers.setdefault(update.worker, new).update(update, now)
                    if update.jobs is not None:
                        listed = (ListedJob(j.job_id, j.task, j.queue, j.at) for j in update.jobs)
                        jobs[update.worker] = list(listed)
    return [worker.report(now, jobs.get(name, ())) for name, worker in sorted(workers.items())]
