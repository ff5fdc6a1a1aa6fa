"""Connect a worker's settings and lifecycle to the consumer of its broker queues."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Any

from celery._bridge.control.inspection import Inspection
from celery.platforms import EX_FAILURE
from celery.utils.log import get_logger
from celery.worker import state
from celery.worker.reconnecting import NO_RETRY, RetryLogger
from taskmq_celery.message import MESSAGE
from taskmq_celery.wire.kombu_sockets import is_py_amqp, socket_options
from taskmq_celery.wire.mode import broker_of
from taskmq_celery.wire.reconnecting import connect_unless

from .task_consumer import QoS

__all__ = ("BrokerLink",)

logger = get_logger("celery.worker.consumer.consumer")
connection_logger = get_logger("celery.worker.consumer.connection")


class BrokerLink:
    """A `taskmq_celery.wire.broker.consumer.WorkerLink`."""

    def __init__(self, consumer: Any) -> None:
        self._consumer = consumer
        self._controller = consumer.controller
        self._conf = consumer.app.conf
        self._uri: str | None = None
        self._multiplier: int | None = self._controller.tasks_per_slot()

    def queues(self) -> Collection[str]:
        return () if self._consumer.closing else tuple(self._controller.consumed)

    def is_stopping(self) -> bool:
        return bool(self._consumer.closing)

    def slots(self) -> int:
        controller = self._controller
        return 1 if controller.pool_cls.engine_pool == "solo" else int(controller.concurrency)

    def prefetch_multiplier(self) -> int | None:
        return self._multiplier

    def has_own_strategies(self) -> bool:
        return bool(self._controller.strategies.wanted)

    def started_jobs(self) -> Collection[str]:
        inspection: Inspection = self._controller.inspection
        return inspection.running_ids()

    def prefetch_limit(self, default: int) -> int:
        qos = self._consumer.qos
        return qos.limit(default) if isinstance(qos, QoS) else default

    def has_revoke_request(self, task_id: str) -> bool:
        return task_id in state.revoked

    def on_waiting(self, deliveries: Sequence[Any]) -> None:
        self._controller.announce(deliveries)

    def connect(self, is_stopped: Callable[[], bool]) -> Any:
        def is_closing() -> bool:
            # A worker that is finishing its tasks still has to renew and acknowledge them.
            return is_stopped() or (self._consumer.closing and self._uri is None)

        def is_back() -> bool:
            # kombu's backoff grows to 32 s, longer than the grace period for renewing leases.
            is_urgent = self._uri and tries.count and broker_of(self._conf).needs_connection_retries
            return bool(is_urgent) and _answers(connection)

        connection = self._consumer.connection_for_read(heartbeat=self._consumer.amqheartbeat)
        if options := socket_options(self._conf):
            connection.transport_options = {**connection.transport_options, **options}
        if self._uri and not is_py_amqp(connection):
            # kombu does not know every error of a cloud service that is down, such as HTTP 500.
            connection.recoverable_connection_errors = (Exception,)
        max_retries = self._conf.broker_connection_max_retries
        tries = RetryLogger(connection, max_retries)
        policy = {"errback": tries, "max_retries": max_retries or None}
        if not connect_unless(lambda: is_closing() or is_back(), connection, **policy):
            return None if is_closing() else self.connect(is_stopped)
        if self._uri or tries.count:  # the worker has logged its broker at start
            connection_logger.info("Connected to %s", connection.as_uri())
        self._uri = connection.as_uri()
        return connection

    def on_error(self, error: Exception, *, is_recoverable: bool) -> bool:
        if not is_recoverable:
            logger.critical("Unrecoverable error: %r", error, exc_info=error)
        elif not self._conf.broker_connection_retry:
            logger.critical(NO_RETRY, self._uri, error, "broker_connection_retry")
        else:
            self._consumer.on_connection_error_after_connected(error)
            if self._conf.worker_cancel_long_running_tasks_on_connection_loss:
                self._cancel_unacknowledged()
            return True
        self._controller.stop(exitcode=EX_FAILURE)
        return False

    def _cancel_unacknowledged(self) -> None:
        """Interrupt the tasks whose messages the broker now delivers again."""
        for active in self._controller.inspection.active():
            job, envelope = active.job, active.job._envelope
            is_unacknowledged = MESSAGE in envelope.headers and envelope.ack != "on_receipt"
            if is_unacknowledged and self._controller.interrupts_tasks:
                logger.warning(
                    "Task %s[%s] cannot be acknowledged after a connection loss: terminating it.",
                    job.name,
                    job.id,
                )
                self._controller.inspection.lose_lease(active)


def _answers(connection: Any) -> bool:
    """Whether the server accepts a connection now."""
    with suppress(Exception), connection.clone() as probe:
        probe.ensure_connection(max_retries=0)
        return True
    return False
