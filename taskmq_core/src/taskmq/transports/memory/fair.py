"""Fair scheduling state of the memory transport."""

from __future__ import annotations

import heapq
from collections import defaultdict
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from taskmq.transports._fair import Line, Turn

from .job import Job

if TYPE_CHECKING:
    from .store import Store

__all__ = ["FairIndex", "MemoryFairState"]


class FairIndex:
    """The fair scheduling state of all lines and keys."""

    def __init__(self) -> None:
        self.present: dict[Line, int] = {}
        self.served: defaultdict[Line, dict[str, int]] = defaultdict(dict)
        self.turns: defaultdict[tuple[Line, str], list[tuple[int, str]]] = defaultdict(list)
        """Heaps with the last turn first. They may have entries of deleted jobs."""
        self._pruned_at: dict[Line, int] = {}  # the virtual time of the last pruning
        self._turn_count = 0

    def enter(self, job: Job) -> None:
        """Remember the turn of a job."""
        if job.turn is not None and job.turn.key is not None:
            line = Line(job.queue, job.priority)
            heapq.heappush(self.turns[line, job.turn.key], (-job.turn.rank, job.id))
            self._turn_count += 1

    def prune_turns(self, jobs: Collection[Job]) -> None:
        """Drop the turns of deleted jobs, once they outnumber the stored jobs."""
        if self._turn_count > 2 * len(jobs):
            self.turns.clear()
            self._turn_count = 0
            for job in jobs:
                self.enter(job)

    def prune_served(self, is_idle: Callable[[str], bool]) -> None:
        """Drop the ``served`` entries that their line's virtual time has passed. In a queue without
        unfinished jobs, the time first moves past all of them."""
        for line, present in self.present.items():
            if self.served[line] and is_idle(line.queue):
                self.present[line] = max(present, *self.served[line].values())
        for line, present in self.present.items():
            if self._pruned_at.get(line) != present:
                served = self.served[line]
                self.served[line] = {key: end for key, end in served.items() if end > present}
                self._pruned_at[line] = present


class MemoryFairState:
    """A `taskmq.transports._fair.FairState`."""

    def __init__(self, store: Store) -> None:
        self._jobs = store.jobs
        self._index = store.fair

    def present(self, line: Line) -> int | None:
        return self._index.present.get(line)

    def set_present(self, line: Line, rank: int) -> None:
        self._index.present[line] = rank

    def served(self, line: Line, key: str) -> int:
        return self._index.served[line].get(key, 0)

    def set_served(self, line: Line, key: str, end: int) -> None:
        self._index.served[line][key] = end

    def last(self, line: Line, key: str) -> Turn | None:
        heap = self._index.turns.get((line, key), [])
        while heap:
            job = self._jobs.get(heap[0][1])
            turn = None if job is None else job.turn
            if job is not None and (job.queue, job.priority) == line and turn and turn.key == key:
                return turn
            heapq.heappop(heap)
        self._index.turns.pop((line, key), None)
        return None
