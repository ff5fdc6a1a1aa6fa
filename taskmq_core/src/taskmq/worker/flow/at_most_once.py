"""Prefetch other jobs, but none that a crash would fail before it has started.

A store cannot tell which of a dead worker's jobs had started. So an at-most-once job is reserved
only for a free slot (`Reservation.free_slots`). When one is next in line, the worker stops
prefetching until it has a slot for that job, and then takes more with each other job that it gets.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from taskmq.hooks import MOST_HELD
from taskmq.jobs.deliveries import BatchDelivery, is_lost_in_a_crash
from taskmq.jobs.envelope import try_load
from taskmq.tasks.batching import batch_policy_of
from taskmq.tasks.task import Task
from taskmq.transport import Delivery, Exchange

__all__ = ["AtMostOnce"]

GROWTH = 3
"""Jobs that may be prefetched for each other job since the last at-most-once job."""


class AtMostOnce:
    """Only the loop's thread may use it."""

    def __init__(self, tasks: Iterable[Task[..., Any]], names: frozenset[str]) -> None:
        """``names``: the tasks that a front end runs at most once."""
        found = [t for t in tasks if is_lost_in_a_crash(t.policy.ack, t.policy.max_deliveries)]
        self._is_in_use = bool(found or names)
        self._has_batches = any(map(batch_policy_of, found))  # their jobs have to wait here
        self._ahead = MOST_HELD

    def limit(self, wanted: int, free: int) -> int:
        """How many of ``wanted`` jobs to reserve with ``free`` slots."""
        return wanted if self._ahead >= MOST_HELD else min(wanted, free + self._ahead)

    def free_slots(self, limit: int, free: int) -> int | None:
        """See `Reservation.free_slots`."""
        return free if self._is_in_use and limit > free and not self._has_batches else None

    def record_reservation(self, answer: Exchange, limit: int, free_slots: int | None) -> None:
        """Call it before the reserved jobs are submitted."""
        deliveries = answer.deliveries
        is_cut_short = free_slots is not None and free_slots <= len(deliveries) < limit
        if is_cut_short and answer.waiting_priority is not None:
            self._ahead = 0
        elif self._ahead < MOST_HELD:
            self._ahead += GROWTH * sum(not _needs_free_slot(each) for each in deliveries)

    def count_to_keep(self, deliveries: Sequence[Delivery], free: int) -> int:
        """How many deliveries precede the first at-most-once job that has no free slot."""
        for index in range(free, len(deliveries)):
            if _needs_free_slot(deliveries[index]):
                self._is_in_use, self._ahead = True, 0  # a call can have its own options
                return index
        return len(deliveries)


def _needs_free_slot(delivery: Delivery) -> bool:
    data = delivery.envelope
    if b'"on_receipt"' not in data and b'"max_deliveries":1' not in data:
        return False
    envelope = None if type(delivery) is BatchDelivery else try_load(data)
    return envelope is not None and is_lost_in_a_crash(envelope.ack, envelope.max_deliveries)
