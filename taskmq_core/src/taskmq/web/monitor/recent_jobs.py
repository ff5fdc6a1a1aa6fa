"""Build job records from events, and keep the most recent ones."""

from __future__ import annotations

import itertools
from collections import OrderedDict
from collections.abc import Collection
from dataclasses import dataclass
from math import inf
from typing import Any

import msgspec
from msgspec.structs import replace

from taskmq.records import HistoryEntry, JobRecord
from taskmq.states import TERMINAL, JobState
from taskmq.transport.event_source import UNKNOWN, JobEvent, observed_envelope

__all__ = ["MAX_FAILED", "MAX_JOBS", "ObservedJob", "RecentJobs"]

MAX_JOBS = 10_000
MAX_FAILED = 2_000
"""Failed jobs have a limit of their own, so that successes do not evict them."""
MAX_BYTES = 16 * 1024 * 1024
"""The text of the failed jobs, and again of the others."""
MAX_HISTORY = 20
MAX_DETAIL = 300
FINAL_STATES = {
    "succeeded": JobState.SUCCEEDED,
    "failed": JobState.FAILED,
    "revoked": JobState.REVOKED,
    "expired": JobState.EXPIRED,
}


@dataclass(slots=True)
class ObservedJob:
    """``position`` orders jobs by their first event. ``changed_at`` is the sender's time of the
    event that set the state, and ``seen_at`` the local time of the latest event."""

    position: int
    record: JobRecord
    changed_at: float = 0.0
    seen_at: float = 0.0
    sent_at: float | None = None
    has_arguments: bool = False
    size: int = 0


class _Cache:
    """Evicts the jobs whose latest event is the oldest."""

    def __init__(self, limit: int) -> None:
        self.jobs: OrderedDict[str, ObservedJob] = OrderedDict()
        self._limit, self._size = limit, 0

    def add(self, job: ObservedJob) -> list[ObservedJob]:
        """Returns the evicted jobs."""
        job.size = len(msgspec.msgpack.encode(job.record))
        self.jobs[job.record.id] = job
        self._size += job.size
        evicted = []
        while len(self.jobs) > self._limit or self._size > MAX_BYTES:
            evicted.append(self.jobs.popitem(last=False)[1])
            self._size -= evicted[-1].size
        return evicted

    def pop(self, job_id: str) -> ObservedJob | None:
        job = self.jobs.pop(job_id, None)
        self._size -= 0 if job is None else job.size
        return job


class RecentJobs:
    """Not thread-safe."""

    def __init__(self) -> None:
        self._failed, self._others = _Cache(MAX_FAILED), _Cache(MAX_JOBS)
        self._in_order: dict[str, ObservedJob] = {}
        self._positions = itertools.count(1)

    def get(self, job_id: str) -> ObservedJob | None:
        return self._in_order.get(job_id)

    def all(self) -> list[ObservedJob]:
        """By position."""
        return list(self._in_order.values())

    def running(self) -> list[ObservedJob]:
        state = JobState.RUNNING
        return [job for job in self._others.jobs.values() if job.record.state is state]

    def apply(self, event: JobEvent, now: float, worker_queues: Collection[str]) -> ObservedJob:
        """``worker_queues`` are those of the event's worker. If it has only one, the job is in
        that queue."""
        job = self._others.pop(event.job_id) or self._failed.pop(event.job_id)
        job = job or ObservedJob(next(self._positions), _new_record(event))
        changes = _description(job, event) | _transition(job, event)
        if len(worker_queues) == 1 and job.record.queue == UNKNOWN:
            changes.setdefault("queue", next(iter(worker_queues)))
        job.record, job.seen_at = replace(job.record, **changes), now
        job.has_arguments |= "envelope" in changes
        if "state" in changes and event.kind != "received":  # that may be stamped after the start
            job.changed_at = event.at
        if event.attempt == 1 and (event.sent_at or event.kind == "sent"):
            job.sent_at = event.sent_at or event.at
        return self._keep(job)

    def put(self, record: JobRecord, now: float) -> None:
        """Keep a record that does not come from events."""
        known = self._others.pop(record.id) or self._failed.pop(record.id)
        position = next(self._positions) if known is None else known.position
        sent_at = record.enqueued_at if known is None else known.sent_at
        self._keep(ObservedJob(position, record, now, now, sent_at, has_arguments=True))

    def _keep(self, job: ObservedJob) -> ObservedJob:
        self._in_order[job.record.id] = job
        cache = self._failed if job.record.state is JobState.FAILED else self._others
        for evicted in cache.add(job):
            del self._in_order[evicted.record.id]
        return job


def _new_record(event: JobEvent) -> JobRecord:
    return JobRecord(
        id=event.job_id,
        task=UNKNOWN,
        queue=UNKNOWN,
        state=JobState.QUEUED,
        priority=0,
        attempt=1,
        deliveries=0,
        reclaims=0,
        max_deliveries=0,
        enqueued_at=event.at,
        visible_at=event.at,
        envelope=observed_envelope(event.job_id, event.task, None),
    )


def _description(job: ObservedJob, event: JobEvent) -> dict[str, Any]:
    """The fields that do not depend on the order of the events."""
    record = job.record
    changes: dict[str, Any] = {
        "enqueued_at": min(record.enqueued_at, event.sent_at or event.at),
        "attempt": max(record.attempt, event.attempt),
        "task": event.task or record.task,
        "visible_at": event.visible_at or min(record.visible_at, event.sent_at or inf),
    }
    if event.queue and (record.queue == UNKNOWN or event.kind == "sent"):
        changes["queue"] = event.queue
    if event.arguments is not None and not job.has_arguments:
        changes["envelope"] = observed_envelope(event.job_id, event.task, event.arguments)
    if event.kind == "retried" and (failure := event.failure) is not None:
        entry = HistoryEntry(
            at=event.at,
            event="retry",
            attempt=record.history[-1].attempt + 1 if record.history else 1,
            detail=f"{failure.type}: {failure.message}"[:MAX_DETAIL],
            worker=event.worker,
        )
        changes["history"] = (*record.history, entry)[-MAX_HISTORY:]
    return changes


def _transition(job: ObservedJob, event: JobEvent) -> dict[str, Any]:
    """The new state, unless the event was overtaken by a later one."""
    record, worker = job.record, event.worker or job.record.worker
    if event.kind in FINAL_STATES:
        state = FINAL_STATES[event.kind]
        outcome = {"result": event.result, "failure": event.failure}
        return {"state": state, "finished_at": event.at, "worker": worker, **outcome}
    is_latest = event.at >= job.changed_at or record.state is JobState.UNKNOWN
    if event.kind == "started":
        if not is_latest:
            return {"started_at": max(record.started_at or 0.0, event.at)}
        cleared = {"finished_at": None, "result": None}
        return {"state": JobState.RUNNING, "started_at": event.at, "worker": worker, **cleared}
    if event.kind == "received" and record.state is JobState.QUEUED:
        return {"worker": worker}
    if event.kind == "received" and record.state is JobState.UNKNOWN:
        return {"state": JobState.QUEUED, "worker": worker}
    has_moved_on = record.state is JobState.RUNNING and record.worker != worker
    if not is_latest or has_moved_on:
        return {}
    if event.kind == "retried" and record.state not in TERMINAL:
        return {"state": JobState.RETRYING, "worker": worker, "failure": event.failure}
    if event.kind == "requeued":
        return {"state": JobState.QUEUED, "worker": None, "finished_at": None}
    return {}
