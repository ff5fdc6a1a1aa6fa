"""Apply the worker's own task definitions and ``accept_content`` to the jobs it receives."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Any

from billiard.exceptions import WorkerLostError
from kombu.exceptions import ContentDisallowed
from msgspec.structs import replace

from taskmq.errors import MessageError
from taskmq.jobs.envelope import Envelope, limits_of, load
from taskmq.jobs.failures import describe
from taskmq.records import Dropped
from taskmq.transport import (
    DeadLetter,
    Delivery,
    Exchange,
    Nack,
    Reservation,
    Settlement,
    Transport,
)
from taskmq.transport.wrappers import ForwardingTransport, with_fields
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.codec import JsonCodec, accepts_codec
from taskmq_celery.execution.worker_lost import worker_lost_message
from taskmq_celery.message import BODY, MESSAGE

from .messages import runs_at_most_once
from .mode import is_signed, mode_of

__all__ = ["WorkerPolicy", "acks_failure", "at_most_once_tasks"]

logger = logging.getLogger("celery.worker.consumer.consumer")


def at_most_once_tasks(app: CeleryApp) -> frozenset[str]:
    """Names of the tasks that run at most once."""
    return frozenset(name for name, task in list(app._tasks.items()) if runs_at_most_once(task))


def acks_failure(task: Any, setting: str) -> bool:
    """Whether a failed task is acknowledged. In Celery only ``acks_late`` tasks have a choice."""
    if not getattr(task, "acks_late", None):
        return True
    specific = getattr(task, setting, None)
    return bool(task.acks_on_failure_or_timeout if specific is None else specific)


def _lost_run_limit(task: Any) -> int | None:
    """The number of lost runs after which the task fails, if its settings give one."""
    return 1 if task.reject_on_worker_lost is False and not task.retry_on_worker_lost else None


class WorkerPolicy(ForwardingTransport):
    """Dead-letters the jobs that this worker must not run, whatever their producer assumed."""

    def __init__(self, app: CeleryApp, inner: Transport) -> None:
        super().__init__(inner)
        self._app = app
        self._at_most_once = at_most_once_tasks(app)
        self._accepts_json = accepts_codec(app.conf.accept_content, JsonCodec.name)
        self._broker_acks = mode_of(app).has_kombu_consumer
        tasks = {} if self._broker_acks else dict(app._tasks)
        self._requeued_on_timeout = {
            name for name, task in tasks.items() if not acks_failure(task, "acks_on_timeout")
        }
        limits = {name: _lost_run_limit(task) for name, task in list(app._tasks.items())}
        self._lost_run_limits = {name: limit for name, limit in limits.items() if limit}

    @classmethod
    def around(cls, app: CeleryApp, inner: Transport) -> Transport:
        """Wrap a transport, if the app has anything to enforce."""
        policy = cls(app, inner)
        by_task = policy._at_most_once or policy._requeued_on_timeout or policy._lost_run_limits
        return policy if by_task or not policy._accepts_json else inner

    def exchange(
        self, settlements: Sequence[Settlement] = (), reservation: Reservation | None = None
    ) -> Exchange:
        answer = self.inner.exchange([self._final(each) for each in settlements], reservation)
        checked = [self._check(delivery) for delivery in answer.deliveries]
        refused = [each for each in checked if isinstance(each, DeadLetter)]
        answer = replace(
            answer, deliveries=[item for item in checked if isinstance(item, Delivery)]
        )
        if not refused:
            return answer
        self.inner.settle(refused)
        dropped = [*answer.dropped, *map(_dropped, refused)]
        return replace(answer, dropped=dropped, next_due_at=0.0)  # there is room again

    def _final(self, settlement: Settlement) -> Settlement:
        """Apply the task's acknowledgement settings to a job whose process died or was killed."""
        delivery = settlement.delivery
        if isinstance(settlement, Nack):
            name = limits_of(delivery.envelope)[0]
            limit = 1 if name in self._at_most_once else self._lost_run_limits.get(name)
            if limit and delivery.reclaims + 1 >= limit:
                return _lost(delivery, settlement.detail)
        if (
            isinstance(settlement, DeadLetter)
            and settlement.failure.type.endswith(".HardTimeLimit")
            and limits_of(delivery.envelope)[0] in self._requeued_on_timeout
        ):
            return Nack(delivery, detail=settlement.failure.message)
        return settlement

    def _check(self, delivery: Delivery) -> Delivery | DeadLetter:
        try:
            envelope = load(delivery.envelope)
        except MessageError:
            return delivery  # the executor dead-letters it
        if not self._accepts(envelope):
            text = f"job {envelope.id} is encoded as {envelope.codec}: not in accept_content"
            logger.critical("Refusing to deserialize untrusted content: %r", text)
            return DeadLetter(delivery, "content_disallowed", describe(ContentDisallowed(text)))
        if envelope.task not in self._at_most_once:
            limit = self._lost_run_limits.get(envelope.task, envelope.max_deliveries)
            is_lower = limit < envelope.max_deliveries
            return with_fields(delivery, envelope, max_deliveries=limit) if is_lower else delivery
        # A broker redelivers only what was not acknowledged, and so had not started.
        if delivery.reclaims and not (self._broker_acks and MESSAGE in envelope.headers):
            return _lost(delivery, "its worker was lost")
        return with_fields(delivery, envelope, ack="on_receipt")

    def _accepts(self, envelope: Envelope) -> bool:
        conf, is_task = self._app.conf, envelope.task in self._app._tasks
        if self._accepts_json or accepts_codec(conf.accept_content, envelope.codec):
            return True
        if not is_task:  # a workflow's helper job, or an unknown task
            return not is_signed(conf)
        return BODY in envelope.headers  # checked when it is decoded


def _lost(delivery: Delivery, detail: str) -> DeadLetter:
    error = WorkerLostError(f"{worker_lost_message(detail)} Job: {delivery.job_id}.")
    return DeadLetter(delivery, "worker_lost", describe(error))


def _dropped(letter: DeadLetter) -> Dropped:
    delivery = letter.delivery
    return Dropped(delivery.job_id, limits_of(delivery.envelope)[0], delivery.queue, letter.reason)
