"""Reserve jobs: claim by id those that the broker announced, and ask the state store for the rest.

Jobs that a settlement makes ready are announced to the broker after it commits.

The fallback to the store makes this safe. A lost or unsent message, a job that became ready without
a message, or a broker outage costs an exchange a short wait, and never a job.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence

import msgspec

from taskmq.base.clock import Clock, SystemClock
from taskmq.errors import TransportError
from taskmq.jobs.deliveries import MAX_BATCH_BYTES, is_full, total_size
from taskmq.jobs.envelope import Sealed
from taskmq.records import Readied
from taskmq.transport import (
    Ack,
    Defer,
    Delegate,
    Exchange,
    Nack,
    Release,
    Reservation,
    RetryLater,
    Settled,
    Settlement,
    Transport,
)
from taskmq.transport.merged_sources import remainder

from .buffer import Arrival
from .consumer import Consumer
from .early import Early
from .notice import Notice, notice_of
from .publisher import Publisher
from .sweep import Sweep
from .topology import SHORTEST_DELAY

__all__ = ["Deliveries"]

logger = logging.getLogger("taskmq.amqp")


class Deliveries:
    """The exchanges of one transport."""

    def __init__(
        self, state: Transport, consumer: Consumer, publisher: Publisher, clock: Clock
    ) -> None:
        self.by_message = 0
        """How many jobs were delivered because their message had come."""
        self.directly = 0
        """How many jobs were reserved from the store without a message."""
        self._state = state
        self._consumer = consumer
        self._publisher = publisher
        self._clock = clock
        self._early = Early()
        self._sweep = Sweep(clock)

    def exchange(
        self, settlements: Sequence[Settlement], reservation: Reservation | None
    ) -> Exchange:
        """See `taskmq.transport.Reserver.exchange`."""
        if reservation is None or reservation.limit < 1 or reservation.jobs is not None:
            answer = self._state.exchange(settlements, reservation)
            self._announce(settlements, answer)
            return answer
        queues = [queue for queue in reservation.queues if reservation.quotas.get(queue, 1) > 0]
        self._consumer.want(queues, reservation.limit)
        if self._sweep.is_due(reservation.queues):
            answer = self._directly(settlements, reservation)
        else:
            answer = self._claim(settlements, reservation, queues)
        try:
            answer = self._take_readied(answer, reservation, queues)
            self._announce(settlements, answer)
            while len(answer.deliveries) < reservation.limit and not _is_large(answer):
                if self._needs_free_slot(reservation, answer):
                    return answer
                rest = remainder(reservation, answer)
                if answer.waiting_priority is None:
                    if not self._consumer.buffer.count(queues):
                        self._sweep.done(reservation.queues)
                        return answer
                elif not self._consumer.await_arrivals(
                    queues, rest.limit, some=bool(answer.deliveries)
                ):
                    return _merge(answer, self._directly((), rest))
                answer = _merge(answer, self._claim((), rest, queues))
        except TransportError as error:
            # Report what is already settled and reserved. The next exchange raises the error.
            logger.debug("reserved only some of the available jobs: %s", error)
        if _is_large(answer) and answer.waiting_priority is not None:
            answer = msgspec.structs.replace(answer, next_due_at=self._clock.now())
        if len(answer.deliveries) >= reservation.limit:
            self._consumer.satisfied(queues)
            if answer.waiting_priority is not None:
                self._sweep.postponed(reservation.queues)
        return answer

    def announce(self, notices: Sequence[Notice]) -> None:
        """Send messages for jobs that are available again, if the broker is accepting them."""
        if notices and self._consumer.is_up:
            self._publisher.offer(notices, self.delay_from())

    def delay_from(self) -> float | None:
        """The time from which broker delays count; ``None`` with an injected clock."""
        return self._clock.now() if isinstance(self._clock, SystemClock) else None

    # -- claiming ----------------------------------------------------------------------------

    def _directly(self, settlements: Sequence[Settlement], wanted: Reservation) -> Exchange:
        """Reserve from the store without a message."""
        answer = self._state.exchange(settlements, wanted)
        self.directly += len(answer.deliveries)
        if wanted.jobs is None:
            self._sweep.done(wanted.queues)
        return answer

    def _take_readied(
        self, answer: Exchange, wanted: Reservation, queues: Sequence[str]
    ) -> Exchange:
        """If no message is buffered, reserve the jobs that these settlements made ready.

        That saves each step of a chain a round trip through the broker.
        """
        rest = remainder(wanted, answer)
        ready = [job for job in answer.readied if job.queue in queues]
        if not ready or rest.limit < 1 or _is_large(answer) or self._consumer.buffer.count(queues):
            return answer
        ready.sort(key=lambda job: -job.priority)  # stable
        named = [job.job_id for job in ready[: rest.limit]]
        return _merge(answer, self._directly((), msgspec.structs.replace(rest, jobs=named)))

    def _claim(
        self, settlements: Sequence[Settlement], wanted: Reservation, queues: Sequence[str]
    ) -> Exchange:
        """Reserve those jobs whose messages are here."""
        arrivals = self._consumer.buffer.take(queues, wanted.limit)
        names = [arrival.notice.job for arrival in self._keep_early(arrivals)]
        names += self._early.take(queues, self._clock.now(), wanted.limit)
        named = msgspec.structs.replace(wanted, jobs=names, limit=wanted.limit if names else 0)
        try:
            answer = self._state.exchange(settlements, named)
        except BaseException:
            self._consumer.buffer.put_back(arrivals)
            raise
        self.by_message += len(answer.deliveries)
        if arrivals:
            self._acknowledge(arrivals, wanted, answer)
        return answer

    def _keep_early(self, arrivals: Sequence[Arrival]) -> list[Arrival]:
        """The due arrivals. The others are delayed at the broker again, or here if due soon."""
        now = self._clock.now()
        early = [each.notice for each in arrivals if (each.notice.due or now) > now]
        if not early:
            return list(arrivals)
        later = [
            notice
            for notice in early
            if self.delay_from() is not None and (notice.due or now) - now >= SHORTEST_DELAY
        ]
        if not later or not self._publisher.offer(later, self.delay_from()):
            later = []
        sent = {id(notice) for notice in later}
        self._early.keep([notice for notice in early if id(notice) not in sent])
        return [each for each in arrivals if (each.notice.due or now) <= now]

    def _acknowledge(
        self, arrivals: Sequence[Arrival], wanted: Reservation, answer: Exchange
    ) -> None:
        """Acknowledge the arrivals whose jobs were reserved or refused by the store.

        The store delivers refused jobs later. Arrivals that did not fit stay in the buffer.
        """
        got = {delivery.job_id for delivery in answer.deliveries}
        is_cut_short = is_full(answer.deliveries) or self._needs_free_slot(wanted, answer)
        if len(got) < wanted.limit and not is_cut_short:
            self._consumer.done(arrivals)
            return
        now = self._clock.now()
        kept = [
            each
            for each in arrivals
            if each.notice.job not in got and (each.notice.due or now) <= now
        ]
        keep = set(map(id, kept))
        self._consumer.done(each for each in arrivals if id(each) not in keep)
        self._consumer.buffer.put_back(kept)

    def _needs_free_slot(self, wanted: Reservation, answer: Exchange) -> bool:
        """Whether the store may have stopped at an at-most-once job."""
        is_due = answer.next_due_at is not None and answer.next_due_at <= self._clock.now()
        return is_due and wanted.is_cut_at(len(answer.deliveries))

    # -- announcements after settlements -----------------------------------------------------

    def _announce(self, settlements: Sequence[Settlement], answer: Exchange) -> None:
        """Send messages for the unreserved jobs that these settlements made available."""
        if not settlements or not self._consumer.is_up:
            return
        now = self._clock.now()
        notices = [_notice_of(job, now) for job in answer.readied]
        for settlement, status in zip(settlements, answer.settled, strict=True):
            if status is Settled.DONE:
                notices += _notices_of(settlement, now)
        delivered = {delivery.job_id for delivery in answer.deliveries}
        self.announce([notice for notice in notices if notice.job not in delivered])


def _notice_of(job: Readied, now: float) -> Notice:
    """The notice for a readied job. The store's clock may differ from ours."""
    due = job.visible_at if job.visible_at - now >= SHORTEST_DELAY else None
    return Notice(job.job_id, job.queue, job.priority, due)


def _notices_of(settlement: Settlement, now: float) -> Iterator[Notice]:
    """The notices for a requeued job, or for the jobs that a settlement spawned."""
    delivery = settlement.delivery
    match settlement:
        case Release():
            yield Notice(delivery.job_id, delivery.queue, delivery.priority)
        case Defer(suspends=True):
            pass  # the state store wakes the workers, at the deadline or for a signal
        case RetryLater(delay=delay, envelope=Sealed(envelope=changed)):
            due = _later(now + delay, now)
            yield Notice(delivery.job_id, changed.queue, changed.priority, due)
        case RetryLater(delay=delay) | Nack(delay=delay) | Defer(delay=delay):
            due = _later(now + delay, now)
            yield Notice(delivery.job_id, delivery.queue, delivery.priority, due)
        case Ack(spawn=jobs) | Delegate(jobs=jobs):
            yield from (notice_of(job.envelope, now) for job in jobs if not job.envelope.after)


def _later(instant: float, now: float) -> float | None:
    return instant if instant > now else None


def _is_large(answer: Exchange) -> bool:
    """Whether an answer is too large for another step, which can add a whole batch to it."""
    return total_size(answer.deliveries) >= MAX_BATCH_BYTES // 8


def _merge(first: Exchange, second: Exchange) -> Exchange:
    """Merge the results of two exchanges."""
    return msgspec.structs.replace(
        second,
        settled=first.settled,
        readied=first.readied,
        deliveries=[*first.deliveries, *second.deliveries],
        dropped=[*first.dropped, *second.dropped],
    )
