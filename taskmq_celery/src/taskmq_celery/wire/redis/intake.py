"""Decide what happens to each message that a worker has leased from kombu's lists."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress

import msgspec
from kombu.utils.scheduling import cycle_by_name
from msgspec.structs import replace

from taskmq.codec import Payload
from taskmq.errors import MessageError, TransportError
from taskmq.frontend.admin import was_run_now
from taskmq.jobs.deliveries import is_full
from taskmq.jobs.envelope import DAY, Envelope, load
from taskmq.jobs.failures import describe
from taskmq.records import MaintenanceReport
from taskmq.transport import (
    Ack,
    DeadLetter,
    Defer,
    Delegate,
    Delivery,
    Exchange,
    Listener,
    Release,
    Reservation,
    Settlement,
)
from taskmq.transport.wrappers import ForwardingTransport, with_fields
from taskmq.transports.redis.lists.inbound import InboundStore, taken_at, wrapped_message
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.execution.result_encoding import NO_RECORD, Unrecorded
from taskmq_celery.message import ID, KEY, MESSAGE, REVOKED_HEADER, TRANSIENT
from taskmq_celery.wire.messages import MalformedMessage, MessageReader, parse_payload
from taskmq_celery.wire.queue_names import NO_QUEUE

from .failure_budget import budgeted_failures, dead_letter_bytes
from .list_consumer import ListConsumer, OnOutage
from .prefetch_window import PrefetchWindow
from .revocations import is_revoked

__all__ = ["Intake"]

logger = logging.getLogger("celery.worker.consumer.consumer")

ROUNDING = 0.002
"""Seconds by which two records of one instant may differ."""
MAX_ROUNDS = 200
"""Round trips that one exchange spends on messages that cannot run now, such as future ETAs."""
BEAT_KEY_TTL = 3600.0
ENVELOPE_WAIT, ENVELOPE_TIMEOUT = 5.0, 600.0
"""Seconds between deliveries of a job without an envelope, and until it becomes a dead letter."""


class _Headers(msgspec.Struct):
    message: msgspec.Raw = msgspec.field(name=MESSAGE, default=msgspec.Raw())
    is_transient: bool = msgspec.field(name=TRANSIENT, default=False)


class _Summary(msgspec.Struct):
    """The fields of an envelope that a settlement depends on."""

    result_ttl: float = DAY
    headers: _Headers = msgspec.field(default_factory=_Headers)


_summary_of = msgspec.json.Decoder(_Summary).decode


class Intake(ForwardingTransport):
    """A worker's exchanges with an `InboundStore`."""

    def __init__(self, app: CeleryApp, store: InboundStore, reader: MessageReader) -> None:
        super().__init__(store)
        self._app, self._store, self._reader = app, store, reader
        strategy = (app.conf.broker_transport_options or {}).get("queue_order_strategy")
        self._order = cycle_by_name(strategy or "round_robin")()
        self._failure_bytes = dead_letter_bytes(app.conf.get("taskmq_dead_letter_bytes"))
        self._queues: list[str] = []
        self._unsent: list[Settlement] = []
        self._consumers: set[ListConsumer] = set()
        self.consumed_queues: set[str] = set()
        """Every queue that a worker has consumed through this object."""
        self.on_outage: OnOutage | None = None
        """Set by a worker, which may be listening already."""
        self.window = PrefetchWindow(app, store, slots=lambda: 0, multiplier=0)
        """Limits nothing, until a worker sets its own."""

    def listen(
        self, queues: Sequence[str] = (), jobs: Sequence[str] = (), kinds: Sequence[str] = ()
    ) -> Listener:
        if jobs or kinds or not queues or NO_QUEUE in queues:  # not a consumer
            return self._store.listen(queues, jobs, kinds)
        consumer = ListConsumer(self._app, self._store, queues, self._report_outage)
        consumer.listener.on_close.append(lambda: self._consumers.discard(consumer))
        self._consumers.add(consumer)
        self.consumed_queues.update(queues)
        return consumer.listener

    def _report_outage(self, error: Exception, seconds: float) -> None:
        if self.on_outage is not None:
            self.on_outage(error, seconds)

    def maintain(self, limit: int = 1000) -> MaintenanceReport:
        report = self._store.maintain(limit)
        for consumer in tuple(self._consumers):
            consumer.sweep()
        return report

    def exchange(
        self, settlements: Sequence[Settlement] = (), reservation: Reservation | None = None
    ) -> Exchange:
        """Settle, then reserve until the reservation is filled with jobs that can run now."""
        if self.window.has_limits:
            self.window.settle(settlements)
        if reservation is None:
            return self._call_store(settlements, None)
        if reservation.rates or self.window.rates:
            self.window.set_rates(reservation.rates)
        unsent = self._unsent
        first = last = self._call_store(settlements, self._ordered(reservation), unsent)
        ready, dropped = list[Delivery](), list(first.dropped)
        for rounds_left in range(MAX_ROUNDS, -1, -1):
            unsent = self._unsent = self._admit_all(last.deliveries, reservation.lease, ready)
            if not unsent:
                break
            room = reservation.limit - len(ready) if rounds_left and not is_full(ready) else 0
            if reservation.free_slots is not None and ready:  # later jobs may be sorted first
                room = max(0, min(room, reservation.free_slots - len(ready)))
            try:
                last = self._call_store((), replace(self._ordered(reservation), limit=room), unsent)
            except TransportError:  # the caller's settlements are done; ours go with the next
                break
            self._unsent = []
            dropped += last.dropped
        due_at = 0.0 if unsent or is_full(ready) else last.next_due_at
        if last.is_throttled:
            is_drained = len(ready) < reservation.limit and not is_full(ready)
            poll_at = self.window.next_poll_at(is_drained=is_drained)
            due_at = poll_at if due_at is None else min(due_at, poll_at)
        return Exchange(
            settled=first.settled[: len(settlements)],
            deliveries=sorted(ready, key=lambda delivery: -delivery.priority),
            dropped=dropped,
            next_due_at=due_at,
            waiting_priority=None if reservation.free_slots is None else last.waiting_priority,
            is_throttled=last.is_throttled,
        )

    def _ordered(self, reservation: Reservation) -> Reservation:
        """Put the queues in the order of ``queue_order_strategy``."""
        queues = list(reservation.queues)
        if len(queues) < 2 or reservation.jobs:
            return reservation
        if queues != self._queues:
            self._queues = queues
            self._order.update(list(queues))
        return replace(reservation, queues=dict.fromkeys(self._order.consume(len(queues)), 1))

    def _call_store(
        self,
        settlements: Sequence[Settlement],
        reservation: Reservation | None,
        own: Sequence[Settlement] = (),
    ) -> Exchange:
        """``own`` are the settlements of the messages that `_admit` did not let run."""
        etas = [each.delivery.job_id for each in own if isinstance(each, Defer) and not each.park]
        sent, unrecorded, continued, failed = [], [], [], []
        for settlement in (*settlements, *own):
            if type(settlement) is DeadLetter and settlement.reason == "error":
                failed.append(settlement.delivery)
            elif _leaves_no_record(settlement):
                if isinstance(settlement, Delegate):
                    continued.append(settlement.delivery.job_id)
                is_ignored = isinstance(settlement, Ack) and settlement.result is None
                unrecorded.append((settlement.delivery, is_ignored))
                result = settlement.result if isinstance(settlement, Ack) else None
                if result is None or result is NO_RECORD:
                    settlement = Ack(settlement.delivery)
                else:  # its dependents need the result
                    settlement = Ack(settlement.delivery, Payload(result.codec, result.data))
            sent.append(settlement)
        budget = self._failure_bytes
        budgeted = (
            budgeted_failures(failed, self._app._tasks, budget) if failed and budget else None
        )
        room = self.window.room() if self.window.has_limits else None
        return self._store.exchange(
            sent, reservation, unrecorded, budgeted, etas, room=room, continued=continued
        )

    def _admit_all(
        self, deliveries: Sequence[Delivery], lease: float, ready: list[Delivery]
    ) -> list[Settlement]:
        """Add the deliveries that can run to ``ready``; returns the settlements of the others."""
        others: list[Settlement] = []
        offset = self._store.clock_offset() if deliveries else 0.0
        for delivery in deliveries:
            if self._queues:  # empty until there are several to order
                self._order.rotate(delivery.queue)
            try:
                outcome = self._admit(delivery, delivery.lease_until - lease, offset)
            except TransportError:
                outcome = Release(delivery)
            if isinstance(outcome, Delivery):
                ready.append(outcome)
            else:
                others.append(outcome)
        return others

    def _admit(self, delivery: Delivery, now: float, offset: float) -> Delivery | Settlement:
        """``now`` is the store's time. As in Celery, a message's times count by this host's clock,
        which is ``offset`` seconds behind."""
        if not delivery.envelope:  # evicted; the worker that stored the job may restore it
            return Defer(delivery, ENVELOPE_WAIT, "envelope_lost", ENVELOPE_TIMEOUT)
        payload = wrapped_message(delivery.envelope)
        if payload is None:
            if self.window.rates:
                self._count_step(delivery)
            return delivery
        try:
            message = parse_payload(payload)
            taken = taken_at(delivery.envelope)
            sealed = self._reader.admit(
                message, delivery.queue, delivery.job_id, taken and taken - offset
            )
        except MalformedMessage as error:
            logger.critical(
                "Can't decode message body in queue %r: %r. It is kept as dead letter %s",
                delivery.queue,
                str(error),
                delivery.job_id,
            )
            return DeadLetter(delivery, "malformed", describe(error))
        envelope = sealed.envelope
        if ID in envelope.headers and is_revoked(self._store, envelope, now - offset):
            return with_fields(
                delivery, envelope, headers={**envelope.headers, REVOKED_HEADER: True}
            )
        key = message.properties.get(KEY)
        if key and not self._claim_beat_run(str(key), envelope):
            return Ack(with_fields(delivery, envelope, result_ttl=0.0))
        delay = 0.0 if envelope.eta is None else envelope.eta + offset - now
        if delay > 0 and delivery.attempt == 1 and not self._was_run_now(delivery, now):
            self.window.add_eta(delivery.job_id, delay)
            return Defer(delivery, delay)
        if envelope.task in self.window.rates:
            self.window.add_limited(delivery.job_id, envelope.task, is_new=_is_new(delivery, now))
        return replace(delivery, envelope=sealed.data)

    def _count_step(self, delivery: Delivery) -> None:
        """A workflow's step has waited in a list, as a placeholder. Other native jobs have not."""
        with suppress(MessageError):  # the executor makes it a dead letter
            envelope = load(delivery.envelope)
            if envelope.workflow and envelope.task in self.window.rates:
                self.window.add_limited(delivery.job_id, envelope.task, is_new=delivery.token == 1)

    def _was_run_now(self, delivery: Delivery, now: float) -> bool:
        """The store is asked only about a message that an earlier exchange has taken."""
        return not _is_new(delivery, now) and was_run_now(self._store, delivery.job_id)

    def _claim_beat_run(self, key: str, envelope: Envelope) -> bool:
        """Two beats may send the same run of an entry: only the first task id gets to run."""
        return self._store.claim(key, envelope.headers.get(ID, envelope.id), BEAT_KEY_TTL)


def _is_new(delivery: Delivery, now: float) -> bool:
    """Whether the exchange at ``now`` has taken a message from its list."""
    return abs(now - (taken_at(delivery.envelope) or 0.0)) < ROUNDING


def _leaves_no_record(settlement: Settlement) -> bool:
    """Whether a task's result is ignored, is in the result backend, or comes from a later
    message with the same id."""
    if isinstance(settlement, Ack) and settlement.spawn:  # the jobs that it adds must be stored
        return False
    if isinstance(settlement, Ack) and isinstance(settlement.result, Unrecorded):
        return True
    is_continued = isinstance(settlement, Delegate) and not settlement.jobs
    if not is_continued and not (isinstance(settlement, Ack) and settlement.result is None):
        return False
    summary = _summary_of(settlement.delivery.envelope)
    if summary.headers.is_transient:
        return not is_continued
    return len(summary.headers.message) > 0 and (is_continued or summary.result_ttl == 0)
