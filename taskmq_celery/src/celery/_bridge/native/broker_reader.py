"""Let a native worker read Celery's queues on RabbitMQ."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Any

from taskmq.base.threads.supervision import report_failure
from taskmq.hooks import WorkerHook
from taskmq_celery.wire.reconnecting import connect_unless

if TYPE_CHECKING:
    from celery.app.base import Celery
    from taskmq import Transport
    from taskmq.frontend.workers import Worker
    from taskmq.transport import Delivery
    from taskmq_celery.wire.broker.transport import QueueTransport

__all__ = ["BrokerReader"]

logger = logging.getLogger("taskmq.worker")


class BrokerReader(WorkerHook):
    """Starts a consumer for each worker, on the transport that it opened last."""

    def __init__(self, celery: Celery) -> None:
        self._celery = celery
        self._queues: QueueTransport | None = None

    def open_transport(self) -> Transport:
        """The job store together with Celery's queues."""
        from taskmq_celery.wire.broker.combined import BrokerTransport  # most workers never need it

        transport = BrokerTransport(self._celery)
        self._queues = transport.queues
        return transport

    def on_ready(self, worker: Worker) -> None:
        if self._queues is not None:
            self._queues.consume(worker.name, _Link(self._celery, worker))


class _Link:
    """A `taskmq_celery.wire.broker.consumer.WorkerLink`."""

    def __init__(self, celery: Celery, worker: Worker) -> None:
        self._celery = celery
        self._worker = worker

    def queues(self) -> Collection[str]:
        return () if self._worker.stopping else self._worker.queues

    def is_stopping(self) -> bool:
        return self._worker.stopping

    def slots(self) -> int:
        return self._worker.config.concurrency

    def prefetch_multiplier(self) -> int | None:
        return None

    def has_own_strategies(self) -> bool:
        return False

    def started_jobs(self) -> Collection[str]:
        return {job.delivery.job_id for job in self._worker.running()}

    def prefetch_limit(self, default: int) -> int:
        return default

    def connect(self, is_stopped: Callable[[], bool]) -> Any:
        connection = self._celery.connection_for_read(heartbeat=self._celery.conf.broker_heartbeat)
        return connection if connect_unless(is_stopped, connection, interval_max=4) else None

    def on_error(self, error: Exception, *, is_recoverable: bool) -> bool:
        if is_recoverable:
            logger.warning("the connection to Celery's queues failed; reconnecting: %r", error)
        else:
            report_failure("its reader of Celery's queues", error)
        return is_recoverable

    def on_waiting(self, deliveries: Sequence[Delivery]) -> None:
        """A native worker sends no events for messages that wait."""

    def has_revoke_request(self, task_id: str) -> bool:
        """`RemoteRevocations` has stored the revocation already."""
        return True
