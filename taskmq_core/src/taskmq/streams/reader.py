"""Read, reclaim and acknowledge the entries of one subscription."""

from __future__ import annotations

import logging
import threading
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import islice, repeat
from operator import attrgetter, itemgetter

from taskmq.app import App
from taskmq.clock import SystemClock
from taskmq.errors import PayloadLost, TransportError, TransportUnavailable, WorkerLost
from taskmq.model.failures import describe
from taskmq.records import Dropped, WorkerRecord
from taskmq.transport import DeadLetter, Delivery, Nack, Reservation, Settlement, Transport

from . import cleanup
from .consumers import RELEASED, Consumer, consumer_name, consumers_of, heartbeat, remove_if_empty
from .deliveries import DeliveryBuilder, entry_id_of
from .group import ConsumerGroup, Pending
from .handoff import already_stored, store_outcomes
from .server import GroupMissing
from .subscription import Subscription

__all__ = ["SWEEP_INTERVAL", "Reader"]

logger = logging.getLogger("taskmq.streams")

SWEEP_INTERVAL = 1.0
"""Seconds between two searches for abandoned entries."""
MIN_BACKOFF, MAX_BACKOFF = 0.25, 10.0
"""Seconds for which a stream is skipped after an error. Slow failures are retried less often."""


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
        self._clock = app.clock
        self._consumers: dict[str, bytes] = {}
        self._active_at: dict[bytes, float] = {}  # by the app's clock
        self._has_group = False
        self._start = subscription.start
        self._sweep_at = self._retry_at = self._failed_at = 0.0
        self._may_script = True

    @property
    def is_idle(self) -> bool:
        """Whether a read would probably find nothing."""
        return self.drained.is_set() and time.monotonic() < self._sweep_at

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
            self._failed_at = now = time.monotonic()
            self._retry_at = now + min(MAX_BACKOFF, max(MIN_BACKOFF, 5 * (now - began)))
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
            self._sweep_at = 0.0
        self._active_at[consumer] = now = self._clock.now()
        lease_until = now + wanted.lease
        with self._tolerating_outage():
            if not self._has_group:
                self.join()
            if time.monotonic() >= self._sweep_at:
                for delivery in self._sweep(consumer, wanted.lease, count, store):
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

    def _sweep(self, me: bytes, lease: float, count: int, store: Transport) -> Iterator[Delivery]:
        """Claim abandoned entries until none is left, or ``count`` of them can run."""
        busy = {entry_id for _, entry_id in self.held.values()}.union(self.unacked)
        busy.update(entry_id_of(letter.delivery) for letter in self._builder.rejected)
        consumers = consumers_of(self.group.server, self.group.name)
        for consumer in consumers:
            if not consumer.pending or not self._is_claimable(consumer, me, lease):
                continue
            pending = self.group.pending(consumer.name)
            if consumer.name == me:  # the reply to a read was lost
                pending = (each for each in pending if each.id not in busy)
            while page := list(islice(pending, count)):
                claimed = self._claim(me, page, lease, store)
                yield from claimed
                if (count := count - len(claimed)) <= 0:
                    return
        self._sweep_at = time.monotonic() + min(SWEEP_INTERVAL, lease / 2)
        self._remove_empty(consumers, lease)
        if self.subscription.owned:
            cleanup.trim(self.group.server)

    def _is_claimable(self, consumer: Consumer, me: bytes, lease: float) -> bool:
        if consumer.name in (me, RELEASED.encode()):
            return True
        if consumer.name in self._active_at and not isinstance(self._clock, SystemClock):
            # A test moves the app's clock to end the leases of a worker that it has crashed.
            return self._clock.now() >= self._active_at[consumer.name] + (consumer.lease or lease)
        # After an outage or a failover, live workers need time to send a heartbeat.
        settled = not self._failed_at or time.monotonic() - self._failed_at > lease / 2
        return settled and consumer.is_dead(lease)

    def _claim(
        self, me: bytes, page: Sequence[Pending], lease: float, store: Transport
    ) -> list[Delivery]:
        entries, deleted = self.group.claim(me, page)
        builder, lease_until = self._builder, self._clock.now() + lease
        for delivery in builder.build([(each, []) for each in deleted], lease_until):
            gone = PayloadLost(
                f"entry {entry_id_of(delivery).decode()} was deleted or trimmed from stream "
                f"{self.subscription.stream!r} before it was acknowledged"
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
                self.unacked.append(entry_id_of(delivery))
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
                    remove_if_empty(self.group.server, self.group.name, consumer.name)
                except (GroupMissing, TransportUnavailable):
                    raise
                except TransportError as error:
                    logger.info("empty consumers of lost workers are not removed: %s", error)
                    self._may_script = False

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
        self._active_at[consumer] = self._clock.now()
        if self.is_available:
            with self._tolerating_outage():
                heartbeat(self.group.server, self.group.name, consumer)

    def flush(self) -> None:
        """Acknowledge finished entries. After an error they are kept for the next call."""
        if self.unacked and self.is_available:
            with self._tolerating_outage():
                self.group.ack(self.unacked)
                done, self.unacked = self.unacked, []
                if self.subscription.owned:
                    cleanup.delete_acknowledged(self.group.server, done)

    def release(self, settlements: Sequence[Settlement]) -> None:
        """Give entries back. Only a `Nack` counts as a lost delivery."""
        by_count: dict[int, list[bytes]] = defaultdict(list)
        for each in settlements:
            count = each.delivery.reclaims + isinstance(each, Nack)
            by_count[count].append(entry_id_of(each.delivery))
        self._sweep_at = 0.0
        if self.is_available:  # otherwise a later sweep finds them under this consumer
            with self._tolerating_outage():
                for count, ids in by_count.items():
                    self.group.release(ids, count)

    def leave(self, worker: str) -> None:
        """Remove the consumer of a worker that has stopped, unless it has pending entries."""
        consumer = self._consumers.pop(worker, None)
        if consumer is None:
            return
        self._active_at.pop(consumer, None)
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
                    self._sweep_at = 0.0
        return count
