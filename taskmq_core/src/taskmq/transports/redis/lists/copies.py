"""A worker's copies of the jobs that it has accepted. `recovery.py` restores them."""

from __future__ import annotations

import heapq
import itertools
import logging
from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from taskmq.codec import Payload
from taskmq.transport import Ack, Defer, Delivery, Nack, Release, RetryLater, Settlement

__all__ = ["Copies", "Delivered", "Successor"]

logger = logging.getLogger("taskmq.redis")

MAX_BYTES = 256 << 20
"""The limit for copies of jobs that wait in the store. Leased jobs are in memory anyway."""
OVERHEAD = 500
"""Bytes that a copy takes beside its envelope."""
MAX_ENDED = 10_000


@dataclass(slots=True, eq=False)
class Delivered:
    """A job that the worker holds, or has given back to the store."""

    delivery: Delivery
    step: int
    """The number of the exchange that last changed it."""
    worker: str
    lease: float
    dependents: Sequence[str] = ()
    due_at: float | None = None
    """When it is visible again; ``None`` while it is leased."""
    is_settling: bool = False
    """Whether its settlement has been sent, which may end its lease before the reply arrives."""


@dataclass(slots=True, eq=False)
class Successor:
    """A stored job that waits for a delivered one, directly or not."""

    id: str
    dependents: Sequence[str]
    record: bytes
    envelope: bytes
    dependencies: Sequence[str]
    step: int
    results: dict[str, Payload | None] = field(default_factory=dict)
    """The results of its dependencies that succeeded in this worker, while it waits for others."""

    @property
    def size(self) -> int:
        return OVERHEAD + len(self.envelope) + 100 * len(self.dependencies)


class Copies:
    """Bounded in bytes: a job that does not fit is only in the store. Not thread-safe."""

    def __init__(self, max_bytes: int = MAX_BYTES) -> None:
        self.leased: dict[str, Delivered] = {}
        self.delayed: dict[str, Delivered] = {}
        self.successors: dict[str, Successor] = {}
        self.joins: dict[str, Successor] = {}
        """The successors that have results."""
        self.ended: deque[tuple[str, int, int]] = deque(maxlen=MAX_ENDED)
        """Id, token and step of the last jobs that ended here. Others may have copies of them."""
        self._audits: list[tuple[float, int, str, int]] = []  # a heap: time, order, job, token
        self._order = itertools.count()
        self._max_bytes, self._bytes = max_bytes, 0
        self._has_warned = False

    def __bool__(self) -> bool:
        return bool(self.leased or self.delayed or self.ended)

    def add_leased(self, copy: Delivered) -> None:
        job_id = copy.delivery.job_id
        known = self.delayed.get(job_id) or self.successors.get(job_id)
        if known is not None:
            copy.dependents = known.dependents
            self.drop_delayed(job_id)
            self.drop_successor(job_id)
        self.leased[job_id] = copy

    def copy_of(self, delivery: Delivery) -> Delivered | None:
        """The copy of a leased job, unless the job was delivered again."""
        copy = self.leased.get(delivery.job_id)
        return copy if copy is not None and copy.delivery.token == delivery.token else None

    def take_leased(self, delivery: Delivery) -> Delivered | None:
        """Remove the copy of a delivery that has ended."""
        return self.copy_of(delivery) and self.leased.pop(delivery.job_id)

    def settle(self, copy: Delivered, settlement: Settlement, step: int, now: float) -> None:
        """Update the copies after an accepted settlement."""
        if isinstance(settlement, Defer) and settlement.suspends:
            return  # a copy would lack the job's steps, and would not know when the job is woken
        if not isinstance(settlement, (RetryLater, Nack, Defer, Release)):
            self.ended.append((copy.delivery.job_id, copy.delivery.token, step))
            if copy.dependents and isinstance(settlement, Ack):
                self._keep_result(copy, settlement.result)
        else:
            delay = 0.0 if isinstance(settlement, Release) else settlement.delay
            copy.delivery = _after(copy.delivery, settlement)
            copy.step, copy.due_at = step, now + delay
            self.add_delayed(copy, copy.due_at)

    def add_delayed(self, copy: Delivered, audit_at: float) -> None:
        """Add a copy if it fits."""
        self.drop_delayed(copy.delivery.job_id)
        if self._reserve(_size(copy)):
            self.delayed[copy.delivery.job_id] = copy
            self.audit_at(copy, audit_at)

    def delivered(self, job_id: str) -> Delivered | None:
        return self.leased.get(job_id) or self.delayed.get(job_id)

    def _keep_result(self, copy: Delivered, result: Payload | None) -> None:
        for job_id in copy.dependents:
            join = self.successors.get(job_id)
            if join and len(join.dependencies) > 1 and self._reserve(_result_size(result)):
                join.results[copy.delivery.job_id] = result
                self.joins[job_id] = join

    def add_successor(self, successor: Successor) -> bool:
        """Add a copy if it fits, and return whether it does. An existing copy is kept."""
        if successor.id in self.successors:
            return True
        if not self._reserve(successor.size):
            return False
        self.successors[successor.id] = successor
        return True

    def drop_delayed(self, job_id: str) -> None:
        if copy := self.delayed.pop(job_id, None):
            self._bytes -= _size(copy)

    def drop_successor(self, job_id: str) -> None:
        self.drop_results(job_id)
        if successor := self.successors.pop(job_id, None):
            self._bytes -= successor.size

    def drop_results(self, job_id: str) -> None:
        if join := self.joins.pop(job_id, None):
            self._bytes -= sum(map(_result_size, join.results.values()))
            join.results.clear()

    def behind(self, first: Iterable[str]) -> list[Successor]:
        """These successors and all that wait for them, breadth first."""
        ids = [job_id for job_id in dict.fromkeys(first) if job_id in self.successors]
        seen = set(ids)
        for job_id in ids:
            more = [each for each in self.successors[job_id].dependents if each not in seen]
            seen.update(more)
            ids += [each for each in more if each in self.successors]
        return [self.successors[job_id] for job_id in ids]

    def needed_successors(self) -> list[Successor]:
        """The successors that cannot have run yet, because of a job that this worker has."""
        delivered = (*self.leased.values(), *self.delayed.values())
        return self.behind([*self.joins, *(each for copy in delivered for each in copy.dependents)])

    def drop_unneeded_successors(self) -> None:
        for job_id in self.successors.keys() - {each.id for each in self.needed_successors()}:
            self.drop_successor(job_id)

    def audit_at(self, copy: Delivered, at: float) -> None:
        delivery = copy.delivery
        heapq.heappush(self._audits, (at, next(self._order), delivery.job_id, delivery.token))

    def next_audit_at(self) -> float | None:
        while self._audits:
            at, _, job_id, token = self._audits[0]
            if job_id in self.delayed and self.delayed[job_id].delivery.token == token:
                return at
            heapq.heappop(self._audits)
        return None

    def take_due(self, now: float, limit: int) -> list[Delivered]:
        """Delayed jobs to audit. The caller drops each, or calls `audit_at`."""
        due: list[Delivered] = []
        while len(due) < limit and (at := self.next_audit_at()) is not None and at <= now:
            due.append(self.delayed[heapq.heappop(self._audits)[2]])
        return due

    def _reserve(self, size: int) -> bool:
        if self._bytes + size <= self._max_bytes:
            self._bytes += size
            return True
        if not self._has_warned:
            self._has_warned = True
            logger.warning(
                "This worker's copies of waiting tasks take %d MB, so further ones are kept only "
                "in Redis and would not survive a loss of its data",
                self._bytes >> 20,
            )
        return False


def _size(copy: Delivered) -> int:
    inputs = copy.delivery.inputs or {}
    return OVERHEAD + len(copy.delivery.envelope) + sum(map(_result_size, inputs.values()))


def _result_size(result: Payload | None) -> int:
    return 200 + (0 if result is None else len(result.data))


def _after(delivery: Delivery, settlement: RetryLater | Nack | Defer | Release) -> Delivery:
    """The job's counters and envelope as the settlement has left them."""
    if isinstance(settlement, Nack):
        return replace(delivery, reclaims=delivery.reclaims + 1)
    if isinstance(settlement, (Defer, Release)):
        return replace(delivery, deliveries=delivery.deliveries - 1)
    delivery = replace(delivery, attempt=delivery.attempt + 1)
    if (sealed := settlement.envelope) is None:
        return delivery
    queue, priority = sealed.envelope.queue, sealed.envelope.priority
    return replace(delivery, envelope=sealed.data, queue=queue, priority=priority)
