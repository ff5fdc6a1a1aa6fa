"""Keep schedules in the order of their next runs, so that a run touches no other schedule."""

from __future__ import annotations

import heapq
import math
from collections.abc import Iterable, Sequence

from .storage import ScheduleRecord

__all__ = ["Agenda"]

Heap = list[tuple[float, str]]


class Agenda:
    """The time at which each schedule has to be processed next, in epoch seconds."""

    def __init__(self) -> None:
        self._source: Sequence[ScheduleRecord] | None = None
        self._records: dict[str, ScheduleRecord] = {}
        self._runs: Heap = []
        self._removals: Heap = []

    def update(self, records: Sequence[ScheduleRecord]) -> bool:
        """Follow the store's schedules; new and changed ones are due at once. Returns whether
        ``records`` is another list than last time."""
        if records is self._source:
            return False
        known, self._source = self._records, records
        self._records = {record.name: record for record in records}
        same = {name for name, record in self._records.items() if known.get(name) is record}
        changed = [(-math.inf, name) for name in self._records.keys() - same]
        self._runs = sorted([*changed, *_among(self._runs, same)])
        self._removals = sorted(_among(self._removals, same))
        return True

    def take_due(self, now: float) -> list[ScheduleRecord]:
        """Remove and return the schedules that are due, by name."""
        names = []
        for heap in (self._runs, self._removals):
            while heap and heap[0][0] <= now:
                names.append(heapq.heappop(heap)[1])
        return [self._records[name] for name in sorted(names)]

    def add_run(self, name: str, at: float) -> None:
        """Put back a schedule that has another run."""
        heapq.heappush(self._runs, (at, name))

    def add_removal(self, name: str, at: float) -> None:
        """Put back a schedule that only has to be deleted."""
        heapq.heappush(self._removals, (at, name))

    @property
    def next_run_at(self) -> float | None:
        """The earliest run of any schedule."""
        return self._runs[0][0] if self._runs else None


def _among(heap: Heap, names: set[str]) -> Iterable[tuple[float, str]]:
    return (entry for entry in heap if entry[1] in names)
