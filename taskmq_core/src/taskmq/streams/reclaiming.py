"""Claim the entries that lost workers have left pending."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import islice

from taskmq.base.clock import Clock, SystemClock
from taskmq.errors import PayloadLost, TransportError, TransportUnavailable, WorkerLost
from taskmq.jobs.failures import describe
from taskmq.transport import DeadLetter, Delivery, Transport
from taskmq.transport.local_lease_grace import SilentHolders

from . import cleanup
from .consumers import RELEASED, Consumer, consumers_of, remove_if_empty
from .deliveries import DeliveryBuilder, entry_id_of
from .group import ConsumerGroup, Pending
from .handoff import already_stored
from .server import GroupMissing
from .subscription import Subscription

__all__ = ["SWEEP_INTERVAL", "Reclaimer"]

logger = logging.getLogger("taskmq.streams")

SWEEP_INTERVAL = 1.0
"""Seconds between two searches for abandoned entries."""


class Reclaimer:
    """Sweeps one group. ``acknowledge`` receives the entries that the store has taken over."""

    def __init__(
        self,
        subscription: Subscription,
        group: ConsumerGroup,
        builder: DeliveryBuilder,
        clock: Clock,
        acknowledge: Callable[[bytes], None],
    ) -> None:
        self.due_at = 0.0
        """When the next sweep is due (monotonic)."""
        self.silent = SilentHolders[bytes]()
        self.active_at: dict[bytes, float] = {}
        """When each consumer of this process was last active, by the app's clock."""
        self._subscription = subscription
        self._group = group
        self._builder = builder
        self._clock = clock
        self._acknowledge = acknowledge
        self._may_script = True

    def sweep(
        self, me: bytes, lease: float, count: int, held: Collection[bytes], store: Transport
    ) -> Iterator[Delivery]:
        """Claim abandoned entries until none is left, or ``count`` of them can run.

        ``held`` are the ids that this process is working on. Raises `TransportError`.
        """
        busy = {*held, *(entry_id_of(letter.delivery) for letter in self._builder.rejected)}
        consumers = consumers_of(self._group.server, self._group.name)
        dead = self.silent.dead(
            {
                each.name: (each.silent_for, each.lease or lease)
                for each in consumers
                if each.pending
            }
        )
        for consumer in consumers:
            if not consumer.pending or not self._is_claimable(consumer, me, lease, dead):
                continue
            pending = self._group.pending(consumer.name)
            if consumer.name == me:  # the reply to a read was lost
                pending = (each for each in pending if each.id not in busy)
            while page := list(islice(pending, count)):
                claimed = self._claim(me, page, lease, store)
                busy.update(each.id for each in page)  # they are now pending for this consumer
                yield from claimed
                if (count := count - len(claimed)) <= 0:
                    return
        self.due_at = time.monotonic() + min(SWEEP_INTERVAL, lease / 2)
        self._remove_empty(consumers, lease)
        if self._subscription.owned:
            cleanup.trim(self._group.server)

    def _is_claimable(self, consumer: Consumer, me: bytes, lease: float, dead: set[bytes]) -> bool:
        if consumer.name in (me, RELEASED.encode()):
            return True
        if consumer.name in self.active_at and not isinstance(self._clock, SystemClock):
            # A test moves the app's clock to end the leases of a worker that it has crashed.
            return self._clock.now() >= self.active_at[consumer.name] + (consumer.lease or lease)
        return consumer.name in dead

    def _claim(
        self, me: bytes, page: Sequence[Pending], lease: float, store: Transport
    ) -> list[Delivery]:
        entries, deleted = self._group.claim(me, page)
        builder, lease_until = self._builder, self._clock.now() + lease
        for delivery in builder.build([(each, []) for each in deleted], lease_until):
            gone = PayloadLost(
                f"entry {entry_id_of(delivery).decode()} was deleted or trimmed from stream "
                f"{self._subscription.stream!r} before it was acknowledged"
            )
            builder.rejected.append(DeadLetter(delivery, "entry_deleted", describe(gone)))
        counts = {each.id: each.deliveries for each in page}
        claimed = [
            delivery
            for entry in entries
            for delivery in builder.build([entry], lease_until, reclaims=counts[entry[0]])
        ]
        ceiling = 1 if builder.pattern.ack == "on_receipt" else builder.pattern.max_deliveries
        runnable = []
        for delivery, is_stored in zip(claimed, already_stored(store, claimed), strict=True):
            if is_stored:
                self._acknowledge(entry_id_of(delivery))
            elif delivery.reclaims >= ceiling:
                lost = WorkerLost(f"the entry was lost by {delivery.reclaims} workers")
                builder.rejected.append(DeadLetter(delivery, "worker_lost", describe(lost)))
            else:
                runnable.append(delivery)
        return runnable

    def _remove_empty(self, consumers: Sequence[Consumer], lease: float) -> None:
        for consumer in consumers:
            is_ours = consumer.process is not None or consumer.name == RELEASED.encode()
            if self._may_script and is_ours and not consumer.pending and consumer.is_dead(lease):
                try:
                    remove_if_empty(self._group.server, self._group.name, consumer.name)
                except (GroupMissing, TransportUnavailable):
                    raise
                except TransportError as error:
                    logger.info("empty consumers of lost workers are not removed: %s", error)
                    self._may_script = False
