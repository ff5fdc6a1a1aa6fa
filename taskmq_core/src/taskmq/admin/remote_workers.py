"""Ask the workers that do not register in a store to describe themselves."""

from __future__ import annotations

import time

from msgspec.structs import asdict

from taskmq.model.event_source import EventSource, WorkerEvent
from taskmq.records import WorkerRecord

__all__ = ["replying_workers"]

REPLY_TIMEOUT = 1.0
"""Seconds. The number of workers is unknown, so the whole time is spent."""
REPORTED = ("pid", "pool", "concurrency", "queues", "running", "processed")


def replying_workers(source: EventSource, now: float) -> list[WorkerRecord]:
    """The workers that answer a broadcast in time. Raises `TransportError`."""
    workers: dict[str, WorkerRecord] = {}
    with source.subscribe(job_events=False) as subscription:
        subscription.request_reports()
        deadline = time.monotonic() + REPLY_TIMEOUT
        while (left := deadline - time.monotonic()) > 0:
            for update in subscription.receive(left):
                if isinstance(update, WorkerEvent) and not update.has_stopped:
                    workers[update.worker] = _updated(workers.get(update.worker), update, now)
    return [workers[name] for name in sorted(workers)]


def _updated(known: WorkerRecord | None, event: WorkerEvent, now: float) -> WorkerRecord:
    known = known or WorkerRecord(
        id=event.worker,
        queues=(),
        pool="",
        concurrency=0,
        started_at=now,
        heartbeat_at=now,
        heartbeat_interval=REPLY_TIMEOUT,
    )
    fields = asdict(event)
    reported = {name: fields[name] for name in REPORTED if fields[name] is not None}
    if event.uptime is not None:
        reported["started_at"] = now - event.uptime
    return WorkerRecord(**{**asdict(known), **reported})
