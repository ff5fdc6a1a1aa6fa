"""Order a worker's job sources by priority, with a bound on starvation."""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from typing import Generic, TypeVar

__all__ = ["MAX_SKIPPED", "Turns"]

S = TypeVar("S", bound=Hashable)

MAX_SKIPPED = 8
"""A source that was passed over in this many reservations is read ahead of all priorities."""


class Turns(Generic[S]):
    """Higher priorities come first, and equal ones take turns."""

    def __init__(self) -> None:
        self._round = 0
        self._served: dict[S, tuple[int, int]] = {}  # the round, and the place in it
        self._place = 0

    def next_round(self) -> None:
        self._round += 1
        self._place = 0

    def order(self, priorities: Mapping[S, int]) -> list[S]:
        """The sources in the order in which to read them."""

        def rank(source: S) -> tuple[float, tuple[int, int]]:
            served = self._served.setdefault(source, (self._round, -1))
            return float("-inf") if self.is_starved(source) else -priorities[source], served

        return sorted(priorities, key=rank)

    def is_starved(self, source: S) -> bool:
        return self._round - self._served.get(source, (self._round,))[0] > MAX_SKIPPED

    def serve(self, source: S) -> None:
        """Record that a source was offered room."""
        self._place += 1
        self._served[source] = self._round, self._place
