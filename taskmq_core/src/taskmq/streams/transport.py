"""The app's store together with its subscriptions, as one transport for the worker loop."""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from operator import attrgetter
from typing import TypeVar

from msgspec.structs import replace

from taskmq.app import App
from taskmq.errors import TransportError, TransportUnavailable
from taskmq.records import QueueStats, Reclaimed, WorkerRecord
from taskmq.transport import (
    MAX_YIELDS,
    Delivery,
    Exchange,
    LeaseStatus,
    Listener,
    ReopenSpec,
    Reservation,
    Settled,
    Settlement,
    Transport,
)
from taskmq.transport.merged_sources import added_stats, combined, remainder
from taskmq.transport.stream_stats import StreamStats
from taskmq.transport.wrappers import ForwardingTransport

from .depth import stats_of
from .handoff import apply_outcomes
from .listener import StreamListener
from .reader import Reader
from .server import Servers
from .settling import lost_tokens, settle_entries
from .subscription import Subscription
from .turns import Turns

__all__ = ["StreamTransport"]

T = TypeVar("T")

HELPER = "taskmq.streams.consumers:HelperHeartbeat"
STORE_INTERVAL = 0.02
"""Seconds for which an empty store is not asked again while streams fill every reservation."""


class StreamTransport(ForwardingTransport):
    """Reserves from the store and from the subscriptions on a worker's queues.

    Only the store's errors are raised: tasks keep running while a stream is unavailable.
    """

    def __init__(self, store: Transport, app: App) -> None:
        super().__init__(store)
        self._app = app
        self._sources: list[tuple[Sequence[Subscription], Servers]] = []
        self._readers: dict[str, Reader] = {}
        self._registered: set[str] = set()
        self._turns: Turns[Reader | None] = Turns()  # None is the store
        self._store_priority: int | None = None
        self._skip_store_until = 0.0
        self._paused: Collection[str] = ()
        self._lock = threading.RLock()

    def add(self, subscriptions: Sequence[Subscription], servers: Servers) -> None:
        """Serve these subscriptions, and those that are appended to the sequence later."""
        self._sources.append((subscriptions, servers))

    def _readers_of(self, queues: Collection[str] | None) -> list[Reader]:
        """Raises `ConfigError`."""
        found = []
        for subscriptions, _ in self._sources:
            for each in subscriptions:
                queue = each.handler.policy.queue or self._app.config.default_queue
                if queues is not None and queue not in queues:
                    continue
                name = each.handler.name
                if name not in self._readers:
                    self._readers.setdefault(name, Reader(each, subscriptions, self._app))
                found.append(self._readers[name])
        return found

    def _by_reader(
        self, items: Iterable[T], job_id: Callable[[T], str]
    ) -> Iterable[tuple[Reader, list[T]]]:
        if len(self._readers) == 1:
            return [(reader, list(items)) for reader in self._readers.values()]
        groups: dict[str, list[T]] = defaultdict(list)
        for item in items:
            groups[job_id(item).rpartition("@")[0]].append(item)
        return [(self._readers[name], group) for name, group in groups.items()]

    # -- settling and reserving --------------------------------------------------------------

    def exchange(
        self, settlements: Sequence[Settlement] = (), reservation: Reservation | None = None
    ) -> Exchange:
        jobs = [each for each in settlements if each.delivery.token >= 0]
        statuses: dict[int, Settled] = {}
        if len(jobs) < len(settlements):
            entries = (
                [one for one in settlements if one.delivery.token < 0] if jobs else settlements
            )
            now = self._app._runtime.clock.now()
            with self._lock:
                for reader, own in self._by_reader(entries, lambda one: one.delivery.job_id):
                    statuses |= settle_entries(reader, own, self.inner, now)
        readers = self._readers_of(reservation.queues) if reservation else []
        if reservation and reservation.limit and reservation.jobs is None and readers:
            with self._lock:
                answer = self._reserve(jobs, reservation, readers)
        else:
            answer = self._from_store(jobs, reservation) if jobs or reservation else Exchange()
        if len(jobs) == len(settlements):
            return answer
        if not jobs and not statuses:
            return replace(answer, settled=[Settled.DONE] * len(settlements))
        stored = iter(answer.settled)
        tokens = (each.delivery.token for each in settlements)
        settled = [next(stored) if t >= 0 else statuses.get(t, Settled.DONE) for t in tokens]
        return replace(answer, settled=settled)

    def _from_store(self, jobs: Sequence[Settlement], wanted: Reservation | None) -> Exchange:
        answer = self.inner.exchange(jobs, wanted)
        if wanted is not None:
            self._store_priority = answer.waiting_priority
        runnable = apply_outcomes(self.inner, answer.deliveries)
        if len(runnable) == len(answer.deliveries):
            return answer
        return replace(answer, deliveries=runnable, next_due_at=self._app._runtime.clock.now())

    def _reserve(
        self, jobs: Sequence[Settlement], wanted: Reservation, readers: Sequence[Reader]
    ) -> Exchange:
        self._turns.next_round()
        active = [reader for reader in readers if not reader.is_idle]
        total = Exchange()
        if not jobs and time.monotonic() < self._skip_store_until:
            for source in filter(None, self._order(active)):
                total = self._fill(total, source, wanted)
            if len(total.deliveries) < wanted.limit:
                self._skip_store_until = 0.0
                total = replace(total, next_due_at=self._app._runtime.clock.now())
        if not total.deliveries and not total.dropped:
            total = self._from_all(jobs, wanted, readers, active)
            is_flooded = sum(each.token < 0 for each in total.deliveries) >= wanted.limit > 1
            if is_flooded and self._store_priority is None:
                self._skip_store_until = time.monotonic() + STORE_INTERVAL
        ranked = sorted(total.deliveries, key=attrgetter("priority"), reverse=True)
        return replace(total, deliveries=ranked)

    def _from_all(
        self,
        jobs: Sequence[Settlement],
        wanted: Reservation,
        readers: Sequence[Reader],
        active: Sequence[Reader],
    ) -> Exchange:
        """Read the sources that may have work. If that gives nothing, read the idle ones too, so
        that an empty answer is certain."""
        store_leads = self._order(active)[0] is None
        # The store is called first, so that its error leaves no entry taken.
        total = self._from_store(jobs, wanted if store_leads else replace(wanted, limit=0))
        if store_leads:
            self._turns.serve(None)
        sources = [each for each in self._order(active) if each is not None or not store_leads]
        with suppress(TransportError):  # the next exchange raises it, before any entry is taken
            if active or not total.deliveries:
                self._paused = {each.queue for each in self.inner.paused()}
            for source in sources:
                total = self._fill(total, source, wanted)
            if not total.deliveries:
                for reader in readers:
                    if reader not in active:
                        total = self._fill(total, reader, wanted)
        return total

    def _order(self, readers: Sequence[Reader]) -> list[Reader | None]:
        priorities: dict[Reader | None, int] = {reader: reader.priority for reader in readers}
        return self._turns.order({None: self._store_priority or 0, **priorities})

    def _fill(self, total: Exchange, source: Reader | None, wanted: Reservation) -> Exchange:
        left = remainder(wanted, total)
        if left.limit < 1:
            return total
        # An entry that was read out of turn must not be given back for more urgent work.
        yields = MAX_YIELDS if self._turns.is_starved(source) else 0
        self._turns.serve(source)
        if source is None:
            more = self._from_store((), left)
            return combined(replace(total, waiting_priority=None), more)
        count = min(left.limit, left.quotas.get(source.queue, left.limit))
        if count < 1 or source.queue in self._paused:
            return total
        deliveries = source.take(wanted, count, yields, self.inner)
        dropped = source.store_rejected(self.inner)
        source.flush()
        due = self._app._runtime.clock.now() if dropped else None
        return combined(total, Exchange(deliveries=deliveries, dropped=dropped, next_due_at=due))

    def listen(
        self, queues: Sequence[str] = (), jobs: Sequence[str] = (), kinds: Sequence[str] = ()
    ) -> Listener:
        readers = self._readers_of(queues)
        if not readers:
            return self.inner.listen(queues, jobs, kinds)
        # Not as `WorkerQueues`: the store does not see when entries fill this worker.
        return StreamListener(self.inner.listen(tuple(queues), jobs, kinds), readers)

    # -- leases and workers ------------------------------------------------------------------

    def extend(self, deliveries: Sequence[Delivery], lease: float) -> list[LeaseStatus]:
        for reader, own in self._entries_among(deliveries):
            held = filter(None, (reader.held.get(each.token) for each in own))
            for consumer in {consumer for consumer, _ in held}:
                reader.beat(consumer)
        return self._statuses(deliveries, lambda jobs: self.inner.extend(jobs, lease))

    def check(self, deliveries: Sequence[Delivery]) -> list[LeaseStatus]:
        return self._statuses(deliveries, self.inner.check)

    def _entries_among(
        self, deliveries: Sequence[Delivery]
    ) -> Iterable[tuple[Reader, list[Delivery]]]:
        entries = [each for each in deliveries if each.token < 0]
        return self._by_reader(entries, lambda each: each.job_id) if entries else ()

    def _statuses(
        self, deliveries: Sequence[Delivery], ask: Callable[[list[Delivery]], list[LeaseStatus]]
    ) -> list[LeaseStatus]:
        jobs = [each for each in deliveries if each.token >= 0]
        stored = iter(ask(jobs) if jobs else ())
        lost = {
            token: LeaseStatus.LOST
            for reader, own in self._entries_among(deliveries)
            for token in lost_tokens(reader, own)
        }
        return [
            next(stored) if each.token >= 0 else lost.get(each.token, LeaseStatus.HELD)
            for each in deliveries
        ]

    def reopen_specs(self) -> list[ReopenSpec]:
        specs = super().reopen_specs()
        for name, reader in self._readers.items():
            server = reader.group.server
            specs.append((HELPER, [server.url, server.stream, reader.group.name, name]))
        return specs

    def register(self, worker: WorkerRecord) -> None:
        """A worker's first call also creates its groups, and fails if a server refuses that."""
        if worker.id not in self._registered:
            with self._lock:
                for reader in self._readers_of(worker.queues):
                    with suppress(TransportUnavailable):
                        reader.join()
            self._registered.add(worker.id)
        self.inner.register(worker)

    def deregister(self, worker_id: str) -> None:
        self._registered.discard(worker_id)
        with self._lock:
            for reader in list(self._readers.values()):
                reader.leave(worker_id)
        self.inner.deregister(worker_id)

    def reclaim(self, worker: WorkerRecord) -> Reclaimed:
        with self._lock:
            readers = [one for one in self._readers.values() if one.queue in worker.queues]
            count = sum(reader.reclaim(worker) for reader in readers if reader.is_available)
        jobs = self.inner.reclaim(worker)
        return Reclaimed(jobs.count + count, jobs.dropped)

    # -- inspection --------------------------------------------------------------------------

    def stream_stats(self) -> list[StreamStats]:
        """The backlog of each subscription."""
        config = self._app.config
        return [stats_of(each, config) for source, _ in self._sources for each in source]

    def stats(self, queues: Sequence[str] | None = None) -> list[QueueStats]:
        totals = {each.queue: each for each in self.inner.stats(queues)}
        for each in self.stream_stats():
            if (each.lag or each.pending) and (queues is None or each.queue in queues):
                totals[each.queue] = added_stats(each.as_queue(), totals.get(each.queue))
        return [totals[name] for name in sorted(totals)]

    def close(self) -> None:
        for _, servers in self._sources:
            servers.close()
        self.inner.close()
