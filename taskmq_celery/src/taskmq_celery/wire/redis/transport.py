"""The transport of a Celery app whose broker is Redis."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from taskmq.base.clock import SystemClock
from taskmq.errors import TransportError
from taskmq.jobs.envelope import Sealed
from taskmq.records import JobFilter, JobRecord, QueueStats, WorkerRecord
from taskmq.states import JobState
from taskmq.transport import Enqueued, Exchange, Reservation, Settlement, Transport
from taskmq.transport.event_source import EventSource
from taskmq.transport.scans import JobScan, ScanPage, scan_of
from taskmq.transport.wrappers import ForwardingTransport
from taskmq.transports.redis.lists.inbound import InboundStore
from taskmq.transports.redis.options import Options, parse
from taskmq.transports.redis.queue_order import celery_message_error
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.messages import MessageReader
from taskmq_celery.wire.queue_names import QueueNames

from . import revocations
from .backlog import MIN_POSITION, Backlog
from .cancelled_queues import CancelledQueues
from .client import RedisClient, client_of
from .delayed_tasks import return_at_shutdown
from .intake import Intake
from .live_workers import LiveWorkers
from .prefetch_window import PrefetchWindow
from .purge import purge_unheld
from .result_writer import ResultWriter, recent_successes
from .settings import list_layout, store_options

__all__ = ["RedisWire", "has_declared_queues", "open_if_declared", "open_lists", "open_transport"]

MESSAGES_FIRST = "Messages that no worker has taken come first, and their queues take turns."


def open_transport(app: CeleryApp) -> RedisWire:
    """Connects on first use. Raises `taskmq.ConfigError`."""
    return RedisWire(app, store_options(app), client_of(app))


def open_lists(app: CeleryApp, url: str) -> RedisWire:
    """The store at one of the engine's Redis URLs, together with kombu's lists there."""
    options = parse(url)
    given = app.conf.broker_transport_options or {}
    app.conf.broker_transport_options = {**given, "global_keyprefix": options.key_prefix}
    return RedisWire(app, options, RedisClient(app.conf, options))


def open_if_declared(app: CeleryApp, url: str) -> Transport | None:
    """`open_lists`, if kombu has declared queues at that URL."""
    wire = open_lists(app, url)
    with contextlib.suppress(TransportError):  # the plain store reports an outage
        if wire.backlog.declared_queues():
            return wire
    wire.close()
    return None


def has_declared_queues(app: CeleryApp, url: str) -> bool:
    """Whether kombu has declared queues at that URL. Gives the app the URL's key prefix."""
    wire = open_if_declared(app, url)
    if wire is not None:
        wire.close()
    return wire is not None


class RedisWire(ForwardingTransport):
    """Native jobs and Celery messages of the same queues, behind one transport."""

    def __init__(self, app: CeleryApp, options: Options, client: RedisClient) -> None:
        self.store = InboundStore(options, SystemClock(), list_layout(app), client.server)
        self.intake = Intake(app, self.store, MessageReader(app))
        super().__init__(self.intake)
        self.result_writer = ResultWriter(self.store, options, recent_successes(app.conf))
        self.backlog = Backlog(app, self.store, self.inner, MessageReader(app, checks_bodies=False))
        self.cancelled = CancelledQueues(self.store, app.conf, self.intake.exchange)
        self._live_workers = LiveWorkers(self.store, client.publishing)
        self._app, self._conf, self._client = app, app.conf, client

    def enqueue(self, sealed: Sequence[Sealed]) -> list[Enqueued]:
        with self._client.publishing:
            return self.inner.enqueue(sealed)

    def exchange(
        self, settlements: Sequence[Settlement] = (), reservation: Reservation | None = None
    ) -> Exchange:
        jobs = self.cancelled if self.cancelled.names else self.inner
        answer = jobs.exchange(self.result_writer.write(settlements), reservation)
        self.result_writer.forget_surplus()
        return answer

    def limit_prefetch(self, slots: Callable[[], int], multiplier: int | None) -> None:
        """Apply a worker's `PrefetchWindow`. Raises `taskmq.ConfigError`."""
        self.intake.window = PrefetchWindow(self._app, self.store, slots, multiplier)

    def has_worker(self, task: str, queue: str) -> bool:
        """Whether a live taskmq worker would run such a job. Raises `TransportError`."""
        return self._live_workers.can_run(task, queue)

    def register(self, worker: WorkerRecord) -> None:
        self.cancelled.worker_id = worker.id
        self.inner.register(worker)
        self._live_workers.invalidate()

    def deregister(self, worker_id: str) -> None:
        """Also return the worker's delayed tasks to their lists. That comes second, so that of
        several workers that stop together, the last one sees that it is the last."""
        self.inner.deregister(worker_id)
        self._live_workers.invalidate()
        return_at_shutdown(self.store, self._conf, sorted(self.intake.consumed_queues))

    def purge_as_celery(self, queue: str) -> int:
        """Like `purge`, but the ETA tasks and retries that a Celery worker would hold stay."""
        return purge_unheld(self.store, self.backlog, self._conf, queue)

    def get(self, job_ids: Sequence[str]) -> list[JobRecord | None]:
        with self._client.reading:
            records = self.inner.get(job_ids)
        return [each and self.backlog.readable(each) for each in records]

    def find(self, filter: JobFilter) -> list[JobRecord]:
        return self.backlog.find(filter)

    def scan(self, wanted: JobScan) -> ScanPage | None:
        """The messages in kombu's lists, then the stored jobs."""
        messages = ScanPage([])
        if wanted.before is None or wanted.before >= MIN_POSITION:
            is_ready = wanted.state in (None, JobState.QUEUED) and wanted.status in (None, "ready")
            if is_ready and not wanted.in_workflow:  # `stats` counts one with an ETA as ready too
                messages = self.backlog.scan(replace(wanted, status=None))
            wanted = replace(wanted, before=None, limit=wanted.limit - len(messages.jobs))
        note = MESSAGES_FIRST if messages.jobs else ""
        if messages.cursor is not None or not wanted.limit:
            return ScanPage(messages.jobs, messages.cursor or MIN_POSITION, note)
        page = scan_of(self.inner, wanted)
        if page is None:
            return None
        return ScanPage([*messages.jobs, *map(self.backlog.readable, page.jobs)], page.cursor, note)

    def event_source(self) -> EventSource:
        """Real Celery workers do not register in the store."""
        from taskmq_celery.wire.monitoring.source import CeleryEvents  # only a dashboard needs it

        return CeleryEvents(self._app, QueueNames(self._app))

    def stats(self, queues: Sequence[str] | None = None) -> list[QueueStats]:
        return self.backlog.stats(queues)

    def revoke(
        self, job_ids: Sequence[str], *, terminate: bool = False, by: str = ""
    ) -> list[bool]:
        return revocations.revoke(self.inner, self.store, job_ids, terminate=terminate, by=by)

    def reschedule(self, job_id: str, eta: float) -> bool:
        if super().reschedule(job_id, eta):
            return True
        if self.inner.get([job_id])[0] is None and self.find(JobFilter(ids=(job_id,), limit=1)):
            raise celery_message_error(job_id)
        return False

    def close(self) -> None:
        self.result_writer.close()
        self.inner.close()
