"""The transport port over Celery's queues on a kombu broker."""

from __future__ import annotations

import threading
import time
import weakref
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress

from msgspec.structs import replace

from taskmq import ConfigError, JobState
from taskmq.base.clock import SystemClock
from taskmq.base.threads.supervision import SupervisedThread
from taskmq.jobs.envelope import Sealed
from taskmq.plugins import open_transport
from taskmq.records import JobFilter, JobRecord, QueueStats
from taskmq.transport import (
    Capabilities,
    Delivery,
    Enqueued,
    Exchange,
    LeaseStatus,
    Listener,
    Reservation,
    Settled,
    Settlement,
)
from taskmq.transport.event_source import EventSource
from taskmq.transport.wrappers import ForwardingTransport
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.configuration.broker_urls import carries_control
from taskmq_celery.wire.polling import polling_interval
from taskmq_celery.wire.queue_names import QueueNames

from .admin import BrokerAdmin
from .consumer import QueueConsumer, WorkerLink
from .dead_letters import DeadLetterQueue
from .drivers.base import Driver, QueueUnavailable
from .held import matching
from .revocations import Revocations

__all__ = ["QueueTransport"]

NEEDS_STORE = "needs a job store: set broker_transport_options={'state': 'postgresql://…'}"
BACKEND_INTERVAL = 2.0
"""Seconds between two checks of the result backend for revoked running tasks."""
CONTROL_STARTUP = 4.0
"""Seconds after connecting until remote control can be assumed to listen."""
ENDED_RECORD_TTL = 60.0
"""Seconds for which `get` returns a job that ended without a run."""
CAPABILITIES = Capabilities(
    durable=True,
    shared=True,
    workflows=True,
    global_priority=False,
    weighted_turns=False,
    fair_turns=False,
    limitations=(
        "the broker decides the order of delivery",
        "running and scheduled tasks are known to their worker only: use `celery inspect`",
    ),
)


class QueueTransport(ForwardingTransport):
    """A message stays unacknowledged until its job is settled.

    The worker registry, named leases and documents are local to the process.
    """

    def __init__(self, app: CeleryApp) -> None:
        super().__init__(open_transport("memory://", clock=SystemClock()))
        self.admin = BrokerAdmin(app)
        self._app = app
        self._names = QueueNames(app)
        self._revocations = Revocations(app, self.admin)
        self._dead = DeadLetterQueue(app, self.admin)
        self._consumers: dict[str, QueueConsumer] = {}  # copied on write
        self._listeners: weakref.WeakSet[Listener] = weakref.WeakSet()
        self._lock = threading.Lock()

    @property
    def capabilities(self) -> Capabilities:
        return CAPABILITIES

    def enqueue(self, sealed: Sequence[Sealed]) -> list[Enqueued]:
        raise ConfigError(f"a native job {NEEDS_STORE}")

    def pause(self, queue: str, *, by: str, reason: str = "") -> bool:
        raise ConfigError(f"pausing a queue {NEEDS_STORE}, or use `celery control cancel_consumer`")

    def reschedule(self, job_id: str, eta: float) -> bool:
        raise ConfigError(f"rescheduling a job {NEEDS_STORE}")

    def queue_position(self, job_id: str, aging: float | None = None) -> int | None:
        raise ConfigError(f"a job's position {NEEDS_STORE}")

    # -- workers

    def consume(self, worker: str, link: WorkerLink) -> QueueConsumer:
        """Fetch messages for a worker until it deregisters."""
        consumer = QueueConsumer(self._app, link, self._revocations, self._notify)
        with self._lock:
            self._consumers = {**self._consumers, worker: consumer}
        SupervisedThread(self._watch_revocations, "taskmq-revoked", (consumer,)).start()
        return consumer

    def prefetched(self, worker: str) -> list[Delivery]:
        """The messages that wait in a worker's consumer for a free slot."""
        consumer = self._consumers.get(worker)
        ready = [] if consumer is None else list(consumer.dispatcher.jobs.ready)
        return [job.delivery(0.0) for job in ready if not job.is_revoked]

    def deregister(self, worker_id: str) -> None:
        super().deregister(worker_id)
        with self._lock:
            remaining = dict(self._consumers)
            consumer, self._consumers = remaining.pop(worker_id, None), remaining
        if consumer is not None:
            consumer.close()

    def exchange(
        self, settlements: Sequence[Settlement] = (), reservation: Reservation | None = None
    ) -> Exchange:
        if reservation is not None and reservation.worker not in self._consumers:
            with self.admin.driver() as driver:
                driver.warn_once("This worker does not read Celery's queues: use `celery worker`.")
        result = Exchange()
        for name, consumer in self._consumers.items():
            running = consumer.dispatcher.jobs.running
            if reservation is not None and reservation.worker == name:
                result = consumer.exchange(settlements, reservation)
            elif any(each.delivery.token in running for each in settlements):
                consumer.exchange(settlements, None)
        return replace(result, settled=[Settled.DONE] * len(settlements))

    def extend(self, deliveries: Sequence[Delivery], lease: float) -> list[LeaseStatus]:
        return self.check(deliveries)  # the consumer's thread renews the messages

    def check(self, deliveries: Sequence[Delivery]) -> list[LeaseStatus]:
        statuses = {
            token: status
            for consumer in self._consumers.values()
            for token, status in consumer.lease_statuses().items()
        }
        return [statuses.get(delivery.token, LeaseStatus.LOST) for delivery in deliveries]

    def listen(
        self, queues: Sequence[str] = (), jobs: Sequence[str] = (), kinds: Sequence[str] = ()
    ) -> Listener:
        listener = super().listen(queues, jobs, kinds)
        if queues:
            with self._lock:
                self._listeners.add(listener)
        return listener

    def store_signals(self) -> object:
        """A value that changes whenever a store on this broker may have got a job."""
        counts = [consumer.store_signals() for consumer in self._consumers.values()]
        if counts and None not in counts:
            return counts
        return time.monotonic() // (polling_interval(self._app.conf) or 1.0)

    def _notify(self) -> None:
        with self._lock:
            for listener in self._listeners:
                listener.wake()

    # -- revocations

    def revoke(
        self, job_ids: Sequence[str], *, terminate: bool = False, by: str = ""
    ) -> list[bool]:
        """Returns true only for the jobs that this process holds. The revocation applies to all
        workers."""
        status = LeaseStatus.TERMINATE_REQUESTED if terminate else LeaseStatus.CANCEL_REQUESTED
        consumers = self._consumers.values()
        held = {each for consumer in consumers for each in consumer.revoke(set(job_ids), status)}
        # The sender of a broadcast has stored it already.
        new = [i for i in job_ids if not any(c.link.has_revoke_request(i) for c in consumers)]
        if new:
            self._revocations.add(new, status)
        return [job_id in held for job_id in job_ids]

    def _watch_revocations(self, consumer: QueueConsumer) -> None:
        """Apply the stored revocations that remote control does not deliver."""
        conf, revocations = self._app.conf, self._revocations
        is_reliable = carries_control(conf.broker_read_url, reliably=True)
        has_control = conf.worker_enable_remote_control and is_reliable
        while not consumer.stopped.is_set():
            consumer.connected.wait(self.admin.kind.revocation_interval or BACKEND_INTERVAL)
            consumer.connected.clear()
            now = time.monotonic()
            is_current = consumer.revocations_read_at > consumer.connected_at + CONTROL_STARTUP
            is_covered = has_control and is_current and not revocations.is_stale
            if is_covered or consumer.stopped.is_set() or not consumer.is_connected:
                self.admin.close_if_idle()
                continue
            revocations.refresh()
            consumer.revocations_read_at = now
            for job in consumer.dispatcher.jobs:
                if job.token or job.task_id in revocations.known:
                    status = revocations.status(job)
                    if status not in (LeaseStatus.HELD, job.status):
                        consumer.revoke_job(job, status)

    # -- jobs

    def get(self, job_ids: Sequence[str]) -> list[JobRecord | None]:
        """The jobs that this process holds, or has just ended without a run."""
        return [self._record(job_id) for job_id in job_ids]

    def _record(self, job_id: str) -> JobRecord | None:
        for consumer in self._consumers.values():
            job = consumer.dispatcher.jobs.by_id.get(job_id)
            if job is not None and (job.token or not job.is_revoked):
                return job.record()
            ended: JobRecord | None = consumer.dispatcher.ended.get(job_id)
            if ended is not None and time.time() < (ended.finished_at or 0.0) + ENDED_RECORD_TTL:
                return ended
        return None

    def find(self, filter: JobFilter) -> list[JobRecord]:
        if filter.dead or (JobState.FAILED in filter.states and not filter.workflow):
            return matching(self._dead.records(), filter)
        consumers = self._consumers.values()
        return matching(
            [job.record() for item in consumers for job in item.dispatcher.jobs], filter
        )

    def stats(self, queues: Sequence[str] | None = None) -> list[QueueStats]:
        """The queue statistics. Workers call this often, so they skip the dead letters."""
        counts = Counter[tuple[str, str]]()
        for consumer in self._consumers.values():
            for job in consumer.dispatcher.jobs:
                state = "running" if job.token else "delayed" if job.due_at else "ready"
                counts[job.fetched.queue, state] += 1
        if not self._consumers:
            with suppress(QueueUnavailable):
                counts.update((record.queue, "dead") for record in self._dead.records())
        names = queues if queues is not None else {*self._names.all(), *(q for q, _ in counts)}
        with self.admin.driver() as driver:
            found = [_stats(name, driver, counts) for name in sorted(names)]
        return [
            item for item in found if queues is not None or item != QueueStats(queue=item.queue)
        ]

    def event_source(self) -> EventSource:
        from taskmq_celery.wire.monitoring.source import CeleryEvents  # only a dashboard needs it

        return CeleryEvents(self._app, self._names)

    def purge(self, queue: str) -> int:
        with self.admin.driver() as driver:
            return driver.purge(queue)

    def replay(self, job_ids: Sequence[str], envelopes: Mapping[str, Sealed]) -> list[bool]:
        return self._dead.replay(job_ids, envelopes)

    def bury(self, job_ids: Sequence[str]) -> int:
        return self._dead.bury(job_ids)

    def close(self) -> None:
        for worker in self._consumers:
            self.deregister(worker)
        self.admin.close()


def _stats(queue: str, driver: Driver, counts: Mapping[tuple[str, str], int]) -> QueueStats:
    depth = driver.depth(queue)
    return QueueStats(
        queue=queue,
        ready=depth + counts[queue, "ready"],
        delayed=counts[queue, "delayed"],
        running=counts[queue, "running"],
        dead=counts[queue, "dead"],
        oldest_ready_at=driver.oldest_ready_at(queue) if depth else None,
    )
