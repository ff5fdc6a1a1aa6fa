"""Read, reclaim and acknowledge the entries of one subscription."""

from __future__ import annotations

import logging
import threading
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import repeat
from operator import attrgetter, itemgetter

from taskmq.app import App
from taskmq.errors import TransportError
from taskmq.records import Dropped, WorkerRecord
from taskmq.transport import Delivery, Nack, Reservation, Settlement, Transport

from . import cleanup
from .consumers import consumer_name, consumers_of, heartbeat
from .deliveries import DeliveryBuilder, entry_id_of
from .group import ConsumerGroup
from .handoff import store_outcomes
from .reclaiming import Reclaimer
from .server import GroupMissing
from .subscription import Subscription

__all__ = ["MIN_BACKOFF", "Reader"]

logger = logging.getLogger("taskmq.streams")

MIN_BACKOFF, MAX_BACKOFF = 0.25, 10.0
"""Seconds for which a stream is skipped after an error. Slow failures are retried less often."""
BACKOFF_FACTOR = 5
"""The backoff, as a multiple of the time that the failed command took."""


class Reader:
    """One subscription in one process. An outage of its server is logged and never raised.

    The caller serializes all calls except `owned_ids` and `beat`.
    """

    def __init__(
        self, subscription: Subscription, siblings: Sequence[Subscription], app: App
    ) -> None:
        """``siblings`` are the subscriptions on the same server. Raises `ConfigError`."""
        subscription.check_queue(app.config)
        self.subscription = subscription
        self.group = ConsumerGroup(subscription.server(), subscription.group)
        self.held: dict[int, tuple[bytes, bytes]] = {}
        """The consumer and entry id of each unsettled delivery, by token."""
        self.unacked: list[bytes] = []
        self.drained = threading.Event()
        """Set after a short read, and cleared when a new entry is seen."""
        self._builder = DeliveryBuilder(subscription, app.config)
        self.queue, self.priority = self._builder.pattern.queue, self._builder.pattern.priority
        self._siblings = siblings
        self._clock = app._runtime.clock
        self._consumers: dict[str, bytes] = {}
        self._has_group = False
        self._start = subscription.start
        self._retry_at = 0.0
        self._reclaimer = Reclaimer(
            subscription, self.group, self._builder, app._runtime.clock, self.unacked.append
        )

    @property
    def is_idle(self) -> bool:
        """Whether a read would probably find nothing."""
        return self.drained.is_set() and time.monotonic() < self._reclaimer.due_at

    @property
    def is_available(self) -> bool:
        return time.monotonic() >= self._retry_at

    @contextmanager
    def _tolerating_outage(self) -> Iterator[None]:
        began = time.monotonic()
        try:
            yield
        except GroupMissing as error:
            logger.warning("the consumer group is gone and will be created again: %s", error)
            self._has_group = False
        except TransportError as error:
            if not self._retry_at:
                logger.warning("cannot consume a stream, retrying until it recovers: %s", error)
            self._reclaimer.silent.record_outage()
            now = time.monotonic()
            self._retry_at = now + min(
                MAX_BACKOFF, max(MIN_BACKOFF, BACKOFF_FACTOR * (now - began))
            )
        else:
            if self._retry_at and self.is_available:
                logger.info("stream %r is available again", self.subscription.stream)
                self._retry_at = 0.0

    def join(self) -> None:
        """Create the group. Raises `TransportError`."""
        own = self.subscription
        same_stream = [each for each in self._siblings if each.stream == own.stream]
        if any(each.owned for each in same_stream):  # cleanup waits only for groups that exist
            for other in same_stream:
                if other is not own:
                    ConsumerGroup(self.group.server, other.group).create(other.start)
        self.group.create(self._start)
        if self._start == "$":  # a group that is lost later must not skip to the end again
            self._start = (self.group.position() or b"0-0").decode()
        self._has_group = True

    # -- taking entries ----------------------------------------------------------------------

    def take(
        self, wanted: Reservation, count: int, yields: int, store: Transport
    ) -> list[Delivery]:
        """Up to ``count`` deliveries: abandoned entries first, then new ones."""
        taken: list[Delivery] = []
        if not self.is_available:
            return taken
        consumer = self._consumers.get(wanted.worker)
        if consumer is None:
            consumer = self._consumers[wanted.worker] = consumer_name(wanted.worker, wanted.lease)
            self._reclaimer.due_at = 0.0
        self._reclaimer.active_at[consumer] = now = self._clock.now()
        lease_until = now + wanted.lease
        with self._tolerating_outage():
            if not self._has_group:
                self.join()
            if time.monotonic() >= self._reclaimer.due_at:
                held = [*(entry_id for _, entry_id in self.held.values()), *self.unacked]
                for delivery in self._reclaimer.sweep(consumer, wanted.lease, count, held, store):
                    taken.append(delivery)
                    self.held[delivery.token] = consumer, entry_id_of(delivery)
            if (room := count - len(taken)) > 0:
                entries = self.group.read(consumer, room)
                if len(entries) < room:
                    self.drained.set()
                fresh = self._builder.build(entries, lease_until, yields=yields)
                taken += fresh
                complete = len(fresh) == len(entries)
                ids = map(itemgetter(0), entries) if complete else map(entry_id_of, fresh)
                tokens = map(attrgetter("token"), fresh)
                self.held.update(zip(tokens, zip(repeat(consumer), ids), strict=True))
        return taken

    def store_rejected(self, store: Transport) -> list[Dropped]:
        """Write dead letters for the entries that cannot run, and report those written."""
        letters = self._builder.rejected
        if not letters:
            return []
        try:
            store_outcomes(store, letters, self._clock.now())
        except TransportError as error:
            logger.warning("cannot store %d dead letters yet: %s", len(letters), error)
            return []
        self._builder.rejected = []
        self.unacked += [entry_id_of(letter.delivery) for letter in letters]
        task = self.subscription.handler.name
        return [Dropped(one.delivery.job_id, task, self.queue, one.reason) for one in letters]

    # -- holding and finishing ---------------------------------------------------------------

    def owned_ids(self, consumer: bytes) -> set[bytes] | None:
        """The entries that are pending for a consumer; ``None`` during an outage."""
        if self.is_available:
            with self._tolerating_outage():
                return {each.id for each in self.group.pending(consumer)}
        return None

    def beat(self, consumer: bytes) -> None:
        self._reclaimer.active_at[consumer] = self._clock.now()
        if self.is_available:
            with self._tolerating_outage():
                heartbeat(self.group.server, self.group.name, consumer)

    def flush(self) -> None:
        """Acknowledge finished entries. After an error they are kept for the next call."""
        if self.unacked and self.is_available:
            with self._tolerating_outage():
                self.group.ack(self.unacked)
                done = self.unacked.copy()
                self.unacked.clear()
                if self.subscription.owned:
                    cleanup.delete_acknowledged(self.group.server, done)

    def release(self, settlements: Sequence[Settlement]) -> None:
        """Give entries back. Only a `Nack` counts as a lost delivery."""
        by_count: dict[int, list[bytes]] = defaultdict(list)
        for each in settlements:
            count = each.delivery.reclaims + isinstance(each, Nack)
            by_count[count].append(entry_id_of(each.delivery))
        self._reclaimer.due_at = 0.0
        if self.is_available:  # otherwise a later sweep finds them under this consumer
            with self._tolerating_outage():
                for count, ids in by_count.items():
                    self.group.release(ids, count)

    def leave(self, worker: str) -> None:
        """Remove the consumer of a worker that has stopped, unless it has pending entries."""
        consumer = self._consumers.pop(worker, None)
        if consumer is None:
            return
        self._reclaimer.active_at.pop(consumer, None)
        self._retry_at = 0.0
        self.flush()
        if self.is_available:
            with self._tolerating_outage():
                self.group.remove_stopped(consumer)
                if self.subscription.owned:
                    cleanup.trim(self.group.server)

    def reclaim(self, worker: WorkerRecord) -> int:
        """Release the entries of a worker whose process has exited; return their number."""
        count = 0
        with suppress(TransportError):  # they are reclaimed after its lease instead
            for consumer in consumers_of(self.group.server, self.group.name):
                is_local = consumer.name in self._consumers.values()
                if consumer.process == f"{worker.id}:{worker.pid}" and not is_local:
                    self.group.release([each.id for each in self.group.pending(consumer.name)])
                    self.group.remove_stopped(consumer.name)
                    count += consumer.pending
                    self._reclaimer.due_at = 0.0
        return count
