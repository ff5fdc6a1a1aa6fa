"""Order ready jobs by priority and age. See `taskmq.transport`, under "Aging".

Nothing is written as a job ages. A reservation reads the first jobs of each line (a queue and a
priority), and plans how many to take from which. Of many queues, it first chooses as many as it
wants jobs, by the first job of each line. aging.sql and aging.lua do the same.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from heapq import nsmallest
from itertools import accumulate
from typing import Protocol

from taskmq.transport import MAX_POSITION

from ._weighted_queues import Turns

__all__ = ["FEW_QUEUES", "LOOKAHEAD", "Line", "aged_position", "oldest_queues", "plan_steps"]

LOOKAHEAD = 32
"""The fewest jobs that are read of each line. Its first job need not be its oldest, because a
delayed job keeps its place and fair keys take turns."""
FEW_QUEUES = 16
"""Up to this many queues with ready jobs, a reservation reads all their lines."""

Head = tuple[str, int, float]
"""A queue, a priority, and the time since which the first job of that line has waited."""


class Line(Protocol):
    """The times since which the ready jobs of one queue and priority have waited, in order."""

    def __len__(self) -> int: ...

    def __getitem__(self, jobs: slice, /) -> Sequence[float]: ...


def _rank(priority: int, since: float, now: float, interval: float) -> tuple[float, int]:
    """Sorts higher levels first, and of equal ones the lower priority."""
    return -(priority + max(0.0, now - since) // interval), priority


def oldest_queues(
    heads: Iterable[Head], turns: Turns, count: int, now: float, interval: float
) -> list[str]:
    """The queues that have the next ``count`` jobs, as far as their first jobs tell."""
    ranks: dict[str, tuple[float, int]] = {}
    for queue, priority, since in heads:
        rank = _rank(priority, since, now, interval)
        ranks[queue] = min(rank, ranks.get(queue, rank))
    return nsmallest(count, ranks, key=lambda queue: (ranks[queue], turns.next_at(queue), queue))


def plan_steps(
    lines: Iterable[tuple[str, int, Sequence[float]]], now: float, interval: float
) -> list[tuple[int, Mapping[str, int]]]:
    """The priorities to reserve in turn, each with the number of jobs that each queue has for it.

    ``lines`` has a queue, a priority, and the times since which its first jobs have waited.
    """
    steps: defaultdict[tuple[float, int], Counter[str]] = defaultdict(Counter)
    for queue, priority, times in lines:
        for since in accumulate(reversed(times), min):
            steps[_rank(priority, since, now, interval)][queue] += 1
    return [(priority, steps[rank, priority]) for rank, priority in sorted(steps)]


def aged_position(
    lines: Mapping[int, Line], priority: int, index: int, now: float, interval: float
) -> int:
    """How many jobs of a queue now come before the one at ``index`` of the line ``priority``."""

    def rank_at(level: int, start: int) -> tuple[float, int]:
        since = min(lines[level][start : start + LOOKAHEAD], default=now)
        return _rank(level, since, now, interval)

    def count_ahead(level: int) -> int:
        jobs = range(min(len(lines[level]), MAX_POSITION))
        return bisect_left(jobs, own, key=lambda start: rank_at(level, start))

    own = rank_at(priority, index)
    return min(MAX_POSITION, index + sum(map(count_ahead, lines.keys() - {priority})))
