"""Queue capacity rules shared by the memory and SQLite transports."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Protocol

from taskmq.errors import QueueFull
from taskmq.jobs.envelope import Sealed
from taskmq.jobs.limits import Capacity

__all__ = ["DROPPED", "Room", "make_room"]

DROPPED = "queue_full"
"""The dead-letter reason of a job that was dropped to make room."""


class Room(Protocol):
    """The operations that a store provides for capacity checks."""

    def depths(self, queue: str) -> tuple[int, int]:
        """How many jobs are ready, due ones included, and how many are delayed or held."""

    def drop(self, counts: Mapping[str, int]) -> None:
        """Dead-letter this many ready jobs of each queue: lowest priority first, then oldest first.

        All are chosen before any is dropped, so side effects of one do not change the choice.
        """


def make_room(room: Room, batch: Iterable[Sealed]) -> bool:
    """Make room for new jobs, and return whether any job was dropped.

    Raises `QueueFull` without dropping anything if they cannot fit.
    """
    capacities: dict[str, Capacity] = {}
    new: Counter[str] = Counter()
    for sealed in batch:
        queue = sealed.envelope.queue
        if sealed.capacity is not None:
            capacities[queue] = sealed.capacity
        if not sealed.envelope.after:
            new[queue] += 1
    over: dict[str, int] = {}
    for queue, capacity in capacities.items():
        ready, others = room.depths(queue)
        excess = ready + others + new[queue] - capacity.limit
        droppable = ready if capacity.overflow == "drop_oldest" else 0
        if new[queue] and excess > droppable:
            raise _full(queue, ready + others, new[queue], capacity)
        if new[queue] and excess > 0:
            over[queue] = excess
    if over:
        room.drop(over)
    return bool(over)


def _full(queue: str, depth: int, count: int, capacity: Capacity) -> QueueFull:
    more = "one more" if count == 1 else f"{count:,} more"
    return QueueFull(
        f"queue {queue!r} holds {depth:,} "
        f"waiting jobs and its capacity is {capacity.limit:,}: there is no room for"
        f" {more}; nothing was stored",
        queue=queue,
        depth=depth,
        capacity=capacity.limit,
    )
