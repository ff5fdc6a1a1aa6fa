"""Weighted fair scheduling between queues whose next jobs have equal priority."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from heapq import heapify, heappop, heapreplace, nsmallest

__all__ = ["Turns"]


class Turns:
    """Divides a reservation among queues in proportion to their weights.

    Each queue has a virtual time that advances by ``1 / weight`` per job taken, and the lowest goes
    next (ties by name). An idle queue earns no credit: it rejoins at the current virtual time.
    """

    def __init__(self) -> None:
        self._served: dict[str, float] = {}
        self._present = 0.0  # virtual time of the last turn; no active queue is earlier

    def first(self, queues: Sequence[str], limit: int) -> Sequence[str]:
        """The queues that can be served within the next ``limit`` jobs, in their given order, so
        the others need not be read. At least two are returned if there are two."""
        chosen = set(
            nsmallest(max(limit, 2), queues, key=lambda queue: (self.next_at(queue), queue))
        )
        return [queue for queue in queues if queue in chosen]

    def next_at(self, queue: str) -> float:
        """The virtual time of a queue's next turn."""
        return max(self._served.get(queue, self._present), self._present)

    def share(
        self, available: Mapping[str, int], weights: Mapping[str, int], limit: int
    ) -> dict[str, int]:
        """How many to take from each queue: at most ``available`` each, ``limit`` in all."""
        left = {queue: count for queue, count in available.items() if count > 0}
        if len(left) == 1:
            (queue,) = left
            return {queue: min(limit, left[queue])}
        taken = dict.fromkeys(left, 0)
        turns = [(self.next_at(queue), queue) for queue in left]
        heapify(turns)
        while limit > 0 and turns:
            self._present, queue = turns[0]
            self._served[queue] = self._present + 1 / weights.get(queue, 1)
            taken[queue] += 1
            left[queue] -= 1
            limit -= 1
            if left[queue]:
                heapreplace(turns, (self._served[queue], queue))
            else:
                heappop(turns)
        return {queue: count for queue, count in taken.items() if count}
