"""The jobs that one worker holds: ready, waiting for their time, or handed to the pool."""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import msgspec

from taskmq import JobState
from taskmq.jobs.envelope import Sealed
from taskmq.records import JobFilter, JobRecord
from taskmq.transport import Delivery, LeaseStatus
from taskmq_celery.execution.received_job import ANNOUNCED_HEADER
from taskmq_celery.message import REVOKED_HEADER

from .fetched import Fetched

__all__ = ["HeldJob", "HeldJobs", "matching"]

_tokens = itertools.count(1)


@dataclass(eq=False, slots=True)
class HeldJob:
    """A task message and its state in this worker."""

    fetched: Fetched
    sealed: Sealed
    crashes: int | None = 0
    """``None`` until the broker has been asked, for a redelivered message."""
    needs_start_record: bool = False
    is_acked: bool = False
    """An at-most-once task is acknowledged before it starts."""
    is_orphan: bool = False
    """Its connection was lost, so the broker delivers the message again."""
    is_doubtful: bool = False
    """It went unrenewed for a whole lease, so the broker may have given it to another worker."""
    due_at: float = 0.0
    parked_reason: str | None = None
    status: LeaseStatus = LeaseStatus.HELD
    token: int = 0
    yields: int = 0
    is_announced: bool = False
    """It was logged and signalled as received before this delivery."""

    @property
    def id(self) -> str:
        return self.sealed.envelope.id

    @property
    def task_id(self) -> str:
        """Differs from `id` if this worker holds two messages of one task."""
        return self.fetched.task_id

    @property
    def is_revoked(self) -> bool:
        return self.status is not LeaseStatus.HELD

    @property
    def identity(self) -> tuple[Any, ...]:
        """Equal for two deliveries of one message. A retry has the same task id."""
        message = self.fetched.message
        return self.fetched.queue, self.task_id, message.headers.get("retries"), hash(message.body)

    def delivery(self, lease_until: float) -> Delivery:
        envelope, data = self.sealed.envelope, self.sealed.data
        if self.is_revoked or self.is_announced:
            headers = {**envelope.headers, ANNOUNCED_HEADER: self.is_announced}
            if self.is_revoked:
                headers[REVOKED_HEADER] = True
            data = msgspec.json.encode(msgspec.structs.replace(envelope, headers=headers))
        return Delivery(
            job_id=envelope.id,
            queue=envelope.queue,
            priority=0,  # the broker has ordered them
            envelope=data,
            token=self.token,
            attempt=1,
            deliveries=(self.crashes or 0) + 1,
            reclaims=self.crashes or 0,
            yields=self.yields,
            lease_until=lease_until,
            parked_at=self.fetched.notes.get("parked_at"),
        )

    def record(self, state: JobState | None = None, **fields: Any) -> JobRecord:
        envelope = self.sealed.envelope
        return JobRecord(
            id=envelope.id,
            task=envelope.task,
            queue=envelope.queue,
            state=state or (JobState.RUNNING if self.token else JobState.QUEUED),
            priority=0,
            attempt=1,
            deliveries=self.crashes or 0,
            reclaims=self.crashes or 0,
            max_deliveries=envelope.max_deliveries,
            enqueued_at=envelope.sent_at or 0.0,
            visible_at=self.due_at or envelope.enqueued_at,
            envelope=self.sealed.data,
            expires_at=envelope.expires_at,
            parked_reason=self.parked_reason,
            cancel_requested=self.is_revoked,
            **fields,
        )


class HeldJobs:
    """Each job is in one of `ready`, `scheduled`, `deferred` and `running`. Not thread-safe."""

    def __init__(self, *, reverses_priorities: bool) -> None:
        self.by_id: dict[str, HeldJob] = {}
        self.ready: dict[HeldJob, None] = {}
        """In order of arrival; see `in_start_order`."""
        self.scheduled: set[HeldJob] = set()
        """Waiting for their ETA, or parked."""
        self.deferred: set[HeldJob] = set()
        """Waiting for a rate limit."""
        self.running: dict[int, HeldJob] = {}
        """Handed to the worker loop, by token."""
        self._timers: list[tuple[float, int, HeldJob]] = []
        self._due: set[HeldJob] = set()  # the ready jobs that were scheduled
        self._direction = 1 if reverses_priorities else -1
        self._needs_sorting = False

    def __iter__(self) -> Iterator[HeldJob]:
        return iter(list(self.by_id.values()))

    def make_ready(self, job: HeldJob) -> None:
        is_due = job in self.scheduled
        self._move(job)
        if is_due:
            self._due.add(job)
        if self._due and self.ready and self._rank(job) < self._rank(next(reversed(self.ready))):
            self._needs_sorting = True
        self.ready[job] = None

    def in_start_order(self) -> list[HeldJob]:
        """The ready jobs. The broker has ordered them, except those that have come due here."""
        if self._needs_sorting:
            self.ready = dict.fromkeys(sorted(self.ready, key=self._rank))
            self._needs_sorting = False
        return list(self.ready)

    def _rank(self, job: HeldJob) -> int:
        """The lowest starts first."""
        priority = job.fetched.message.properties.get("priority")
        return self._direction * priority if isinstance(priority, int) else 0

    def put_first(self, jobs: list[HeldJob]) -> None:
        for job in jobs:
            self._move(job)
        self.ready = {**dict.fromkeys(jobs), **self.ready}

    def schedule(self, job: HeldJob, due_at: float) -> None:
        self._wait(job, due_at)
        self.scheduled.add(job)

    def defer(self, job: HeldJob, due_at: float) -> None:
        self._wait(job, due_at)
        self.deferred.add(job)

    def start(self, job: HeldJob) -> None:
        del self.ready[job]
        self._due.discard(job)
        job.token = next(_tokens)
        self.running[job.token] = job

    def remove(self, job: HeldJob) -> None:
        self.by_id.pop(job.id, None)
        self.ready.pop(job, None)
        self.running.pop(job.token, None)
        self._due.discard(job)
        self.scheduled.discard(job)
        self.deferred.discard(job)
        job.token, job.due_at = 0, 0.0

    def next_due_at(self) -> float | None:
        timers = self._timers
        while timers and timers[0][0] != timers[0][2].due_at:
            heapq.heappop(timers)
        return timers[0][0] if timers else None

    def pop_due(self, now: float) -> Iterator[HeldJob]:
        """The waiting jobs that are due. The caller moves or removes each."""
        while (due_at := self.next_due_at()) is not None and due_at <= now:
            yield heapq.heappop(self._timers)[2]

    def _wait(self, job: HeldJob, due_at: float) -> None:
        self._move(job)
        job.due_at = due_at
        heapq.heappush(self._timers, (due_at, next(_tokens), job))

    def _move(self, job: HeldJob) -> None:
        self.remove(job)
        self.by_id[job.id] = job


def matching(records: list[JobRecord], wanted: JobFilter) -> list[JobRecord]:
    """One page of the records that match a filter."""
    if wanted.key or wanted.workflow:
        return []
    if wanted.after is not None:
        records = list(itertools.dropwhile(lambda each: each.id != wanted.after, records))[1:]
    found = [
        record
        for record in records
        if (not wanted.states or record.state in wanted.states)
        and (not wanted.ids or record.id in wanted.ids)
        and wanted.queue in (None, record.queue)
        and wanted.task in (None, record.task)
        and wanted.dead in (None, record.dead_reason is not None)
        and wanted.parked in (None, record.parked_reason is not None)
        and wanted.stopping in (None, record.cancel_requested)
        and wanted.revoked in (None, record.cancel_requested)
    ]
    return found[: wanted.limit]
