"""List a worker's active, reserved and scheduled jobs."""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING

from msgspec.structs import replace

from celery._bridge.engine import translated
from celery._bridge.steps.suspension import is_broker_message
from taskmq import JobState
from taskmq.errors import ConfigError, MessageError
from taskmq.frontend.admin import is_indefinite
from taskmq.frontend.workers import Health, Worker
from taskmq.jobs.envelope import load
from taskmq.records import JobFilter, JobRecord
from taskmq.transport import Delivery, prefetched
from taskmq_celery.execution.own_tasks import OWN_TASKS
from taskmq_celery.execution.received_job import ReceivedJob
from taskmq_celery.execution.request_fields import delivery_of
from taskmq_celery.wire.job_pages import pages
from taskmq_celery.wire.worker_liveness import is_gone

if TYPE_CHECKING:
    from celery._bridge.engine_app import CeleryEngine

__all__ = ["Active", "Inspection"]

DELAYED = (JobState.QUEUED, JobState.RETRYING)
CATCH_UP_TIMEOUT = 0.25
"""Seconds. A caller waits one second for replies."""
MAX_SCANNED = 10_000
"""The most jobs of a queue that are scanned for scheduled tasks."""


@dataclass(frozen=True, slots=True)
class Active:
    """A job that runs. ``started_at`` is epoch seconds, ``pid`` the process it runs in."""

    job: ReceivedJob
    started_at: float
    pid: int


class Inspection:
    """Inspects one running worker. Thread-safe."""

    def __init__(self, engine: CeleryEngine, worker: Worker, queues: Sequence[str]) -> None:
        self._queues = queues  # those of which it may hold delayed jobs
        self._conf = engine.celery_conf
        self._engine = engine
        self._worker = worker

    def health(self, stuck_after: float) -> Health:
        """See `taskmq.worker.Worker.health`."""
        return self._worker.health(stuck_after)

    def stall(self, after: float) -> str:
        """Describe a worker loop that has not moved for ``after`` seconds; empty if it runs."""
        return self._worker._stall(after)

    def throttled_queues(self) -> list[str]:
        """The queues with tasks that wait for a ``rate_limit``."""
        return self._worker._throttled_queues()

    def catch_up(self) -> None:
        """Let the worker take the tasks that were sent before a question about them."""
        self._worker._catch_up(CATCH_UP_TIMEOUT)

    def sync(self) -> None:
        """See `taskmq.worker.Worker.sync_pool`."""
        self._worker.sync_pool()

    def lose_lease(self, active: Active) -> None:
        """Treat a running job as one that the broker has given to another worker."""
        for job in self._worker.running():
            if job.delivery.job_id == active.job._envelope.id:
                job.is_reclaimed, job.cancelled = True, True
        self._worker.wake()

    def active(self) -> list[Active]:
        """The running jobs, oldest first."""
        running = sorted(self._worker.running(), key=lambda each: each.started_at)
        # A job in the worker's own process has no pid recorded.
        return [
            Active(job, each.started_at, getattr(each, "pid", 0) or os.getpid())
            for each in running
            if (job := self._received(each.delivery)) is not None
        ]

    def running_ids(self) -> set[str]:
        return {each.delivery.job_id for each in self._worker.running()}

    def interrupted(self) -> list[ReceivedJob]:
        """The jobs that the shutdown stopped in the middle of their run."""
        return [job for job in map(self._received, self._worker.interrupted) if job is not None]

    def reserved(self) -> list[ReceivedJob]:
        """The jobs that the worker holds and has not started."""
        running = self.running_ids()
        waiting = [each for each in self._worker.in_flight() if each.job_id not in running]
        waiting += prefetched(self._engine.transport, self._worker.name)
        return [job for each in waiting if (job := self._received(each)) is not None]

    def scheduled(self) -> list[ReceivedJob]:
        """This worker's share of the delayed jobs, among the first `MAX_SCANNED` of each queue."""
        store = self._engine.transport
        with translated():
            found = self._own_delayed(
                record
                for queue in self._queues
                for record in pages(store, JobFilter(states=DELAYED, queue=queue), MAX_SCANNED)
            )
        return sorted(found, key=lambda job: job.eta or 0.0)

    def scheduled_among(self, ids: Sequence[str]) -> list[ReceivedJob]:
        """Those of `scheduled` that have these ids."""
        with translated():
            records = filter(None, self._engine.transport.get(ids))
            return self._own_delayed(each for each in records if each.queue in self._queues)

    def _own_delayed(self, records: Iterable[JobRecord]) -> list[ReceivedJob]:
        """Every worker of a queue sees its delayed jobs in the store, and one reports each: the
        worker that took the job or, if that is gone, the first by name."""
        name, found = self._worker.name, []
        peers = cache(self._peers)
        for record in records:
            job = self._waiting(record)
            if job is None:
                continue
            is_own = record.worker == name or is_broker_message(self._conf, load(record.envelope))
            is_consumed = record.queue in self._worker.queues
            if not is_own and is_consumed and record.worker not in peers(record.queue):
                is_own = all(name < peer for peer in peers(record.queue))
            if is_own:
                found.append(job)
        return found

    def _peers(self, queue: str) -> set[str]:
        """The other live workers of a queue."""
        workers = self._engine.transport.workers()
        found = {each.id for each in workers if queue in each.queues and not is_gone(each)}
        return found - {self._worker.name}

    @property
    def is_busy(self) -> bool:
        """Whether it holds any job."""
        return bool(self._worker.in_flight())

    def waiting(self) -> int:
        """How many jobs need a slot: those that it holds, and the ready ones of its queues."""
        with translated():
            found = self._engine.transport.stats(list(self._worker.queues))
        return len(self._worker.in_flight()) + sum(each.ready for each in found)

    def grow(self, slots: int) -> None:
        """Add slots, or remove them with a negative number. Raises ``ValueError`` with the
        reason."""
        try:
            if slots < 0:
                self._worker.shrink(-slots)
            else:
                self._worker.grow(slots)
        except (ConfigError, RuntimeError) as error:
            raise ValueError(str(error)) from None

    def suspend(self) -> None:
        """End the child processes until the next task. Raises ``ValueError`` with the reason."""
        try:
            self._worker.suspend_pool()
        except ConfigError as error:
            raise ValueError(str(error)) from None

    @property
    def is_suspended(self) -> bool:
        return self._worker.is_pool_suspended

    def children(self) -> tuple[int, ...]:
        """Ids of the processes that its tasks run in."""
        if self.is_suspended:
            return self._worker.children()
        return self._worker.children() or (os.getpid(),)

    def _waiting(self, record: JobRecord) -> ReceivedJob | None:
        now = self._engine._runtime.clock.now()
        if record.state not in DELAYED or record.visible_at <= now:
            return None
        if is_indefinite(record.visible_at, now):  # it waits for a signal or for children
            return None
        return self._received(delivery_of(record), eta=record.visible_at)

    def _received(self, delivery: Delivery, eta: float | None = None) -> ReceivedJob | None:
        try:
            envelope = load(delivery.envelope)
        except MessageError:  # the executor dead-letters it
            return None
        if envelope.task in OWN_TASKS:
            return None
        if envelope.unique is not None:  # a merge changes the due time only in the store
            envelope = replace(envelope, eta=None)
        elif envelope.eta is not None and envelope.eta > self._engine._runtime.clock.now():
            eta = envelope.eta  # the store's due time can be a round trip later
        return ReceivedJob(self._engine, delivery, envelope, self._worker.name, eta=eta)
