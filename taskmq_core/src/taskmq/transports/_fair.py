"""Fair scheduling between the keys of one line (a queue and a priority), for memory and SQLite.

This is start-time fair queueing. A job's *rank* is the virtual time at which its turn starts, and
jobs are reserved by rank. A key's jobs are ``1 / weight`` apart. The first job of an idle key
starts at the line's virtual time (``present``), the highest rank served so far. So a job waits for
at most one job of each other key, and an idle key earns no credit.

When a queue has no unfinished job, maintenance moves the virtual time past every served turn, so
that the store can forget the keys. Keys with one job each would otherwise never advance it.

A line uses fair scheduling from its first job with a key. Jobs without a key then share the key
``""``. Earlier jobs have rank 0 and go first. Lines without keys are FIFO.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple, Protocol

from taskmq.jobs.limits import Fair

__all__ = ["DEFAULT_KEY", "UNIT", "FairScheduler", "FairState", "Line", "Turn"]

UNIT = 1 << 20
"""The length of a turn of weight 1. Integers keep the stores in agreement and avoid rounding."""
DEFAULT_KEY = Fair("")


class Line(NamedTuple):
    queue: str
    priority: int


class Turn(NamedTuple):
    """A job's virtual start time, the key that is charged (``None``: no key) and the charge."""

    rank: int
    key: str | None
    length: int

    @property
    def end(self) -> int:
        return self.rank + self.length


class FairState(Protocol):
    """The fair scheduling state that a store keeps."""

    def present(self, line: Line) -> int | None:
        """The line's virtual time; ``None`` if it does not use fair scheduling."""

    def set_present(self, line: Line, rank: int) -> None: ...

    def served(self, line: Line, key: str) -> int:
        """The end of the key's last served turn; 0 if there is no record of one."""

    def set_served(self, line: Line, key: str, end: int) -> None: ...

    def last(self, line: Line, key: str) -> Turn | None:
        """The turn of a key's last job."""


class FairScheduler:
    """Assigns and charges turns during one operation on a store."""

    def __init__(self, state: FairState) -> None:
        self._state = state
        self._present: dict[Line, int | None] = {}
        self._next: dict[tuple[Line, str], int] = {}

    def enter(self, line: Line, fair: Fair | None) -> Turn | None:
        """The turn of a new job; ``None`` in a plain line."""
        if line not in self._present:
            self._present[line] = self._state.present(line)
        present = self._present[line]
        if present is None:
            if fair is None:
                return None
            present = self._present[line] = UNIT
            self._state.set_present(line, present)
        key, weight = (fair or DEFAULT_KEY).key, (fair or DEFAULT_KEY).weight
        turn = Turn(max(present, self._start(line, key)), key, max(1, round(UNIT / weight)))
        self._next[line, key] = turn.end
        return turn

    def renew(self, line: Line, turn: Turn) -> Turn | None:
        """The next turn of a job that has had ``turn`` and moves to the end of its line."""
        return self.enter(line, Fair(turn.key or "", UNIT / turn.length))

    def _start(self, line: Line, key: str) -> int:
        if (line, key) not in self._next:
            last = self._state.last(line, key)
            self._next[line, key] = max(
                self._state.served(line, key), 0 if last is None else last.end
            )
        return self._next[line, key]

    def serve(self, line: Line, turns: Iterable[Turn]) -> None:
        """Advance the line's virtual time and charge the keys of reserved jobs."""
        present = self._state.present(line) or 0
        ends: dict[str, int] = {}
        for turn in turns:
            present = max(present, turn.rank)
            if turn.key is not None:
                ends[turn.key] = max(turn.end, ends.get(turn.key, 0))
        self._state.set_present(line, present)
        for key, end in ends.items():
            if end > self._state.served(line, key):
                self._state.set_served(line, key, end)
