"""The counts, histograms and error groups of one task in one period. All can be added up."""

from __future__ import annotations

import math
from bisect import bisect_right
from operator import add

import msgspec

__all__ = ["MAX_ROWS", "OTHER", "ErrorGroup", "Figures", "Histogram", "Rows", "figures_of"]

OTHER = "(other)"
"""Stands for the names beyond a limit."""
MAX_ROWS = 500
"""Pairs of task and queue in one period."""
MAX_ERRORS = 5
"""Error types of one task and queue in one period."""
MAX_NAME = 200
BOUNDS = [1e-4 * 2 ** (step / 2) for step in range(64)]
"""The upper bound of each bucket in seconds: two per doubling, from 0.1 ms to 3.5 days. The stored
format depends on them."""
LAST = len(BOUNDS) - 1


class Histogram(msgspec.Struct, array_like=True, gc=False):
    """Durations in seconds. ``counts`` are those of the buckets from ``first`` on."""

    first: int = 0
    counts: list[int] = []
    total: float = 0.0
    least: float = 0.0
    most: float = 0.0

    @classmethod
    def of(cls, values: list[float]) -> Histogram:
        """Negative values, from clock skew between hosts, count as 0."""
        if not values:
            return cls()
        values = sorted(values)
        first, last = _bucket(values[0]), _bucket(values[-1])
        ends = [*(bisect_right(values, each) for each in BOUNDS[first:last]), len(values)]
        counts = [end - start for start, end in zip([0, *ends], ends, strict=False)]
        total = sum(values[bisect_right(values, 0.0) :])
        return cls(first, counts, total, max(values[0], 0.0), max(values[-1], 0.0))

    def add(self, other: Histogram) -> None:
        if not other.counts:
            return
        if not self.counts:
            self.first, self.least = other.first, other.least
        if other.first < self.first:
            self.counts[:0] = [0] * (self.first - other.first)
            self.first = other.first
        start = other.first - self.first
        end = start + len(other.counts)
        self.counts += [0] * (end - len(self.counts))
        self.counts[start:end] = map(add, self.counts[start:end], other.counts)
        self.total += other.total
        self.least, self.most = min(self.least, other.least), max(self.most, other.most)

    def quantile(self, share: float) -> float | None:
        """An estimate that lies in the bucket of the true value; ``None`` without values."""
        rank = share * sum(self.counts)
        for index, count in enumerate(self.counts, self.first):
            if count and rank <= count:
                low = max(BOUNDS[index - 1] if index else 0.0, self.least)
                high = min(BOUNDS[index] if index < LAST else math.inf, self.most)
                return low + (high - low) * rank / count
            rank -= count
        return None

    def round(self) -> None:
        """Drop the digits that would only take up space."""
        self.total = round(self.total, 4)
        self.least, self.most = float(f"{self.least:.3g}"), float(f"{self.most:.3g}")


def _bucket(value: float) -> int:
    return min(bisect_right(BOUNDS, math.nextafter(value, -math.inf)), LAST)


class ErrorGroup(msgspec.Struct, array_like=True, gc=False):
    """The attempts that ended with one type of error, and when (epoch seconds)."""

    count: int
    first_at: int
    last_at: int


class Figures(msgspec.Struct, array_like=True, gc=False):
    """Attempts by outcome. ``failed`` is final, ``retried`` is a failure with another attempt,
    ``lost`` ended with its process, and ``cancelled`` was revoked or expired."""

    succeeded: int = 0
    failed: int = 0
    retried: int = 0
    lost: int = 0
    cancelled: int = 0
    run: Histogram = msgspec.field(default_factory=Histogram)
    wait: Histogram = msgspec.field(default_factory=Histogram)
    errors: dict[str, ErrorGroup] = {}

    @property
    def attempts(self) -> int:
        return self.succeeded + self.failed + self.retried + self.lost + self.cancelled

    def add(self, other: Figures, *, max_errors: int = MAX_ERRORS) -> None:
        self.succeeded += other.succeeded
        self.failed += other.failed
        self.retried += other.retried
        self.lost += other.lost
        self.cancelled += other.cancelled
        self.run.add(other.run)
        self.wait.add(other.wait)
        for kind, group in other.errors.items():
            self.add_errors(kind, group, max_errors)

    def add_errors(self, kind: str, group: ErrorGroup, max_errors: int = MAX_ERRORS) -> None:
        kind = kind[-MAX_NAME:]
        if kind not in self.errors and len(self.errors) >= max_errors:
            kind = OTHER
        old = self.errors.get(kind) or ErrorGroup(0, group.first_at, group.last_at)
        self.errors[kind] = ErrorGroup(
            old.count + group.count,
            min(old.first_at, group.first_at),
            max(old.last_at, group.last_at),
        )


Rows = dict[str, dict[str, Figures]]
"""Figures by task and queue."""


def figures_of(rows: Rows, task: str, queue: str, max_rows: int = MAX_ROWS) -> Figures:
    """The figures to add to. Once there are ``max_rows``, new names share one row."""
    task, queue = task[:MAX_NAME], queue[:MAX_NAME]
    found = rows.get(task, {}).get(queue)
    if found is not None:
        return found
    if sum(map(len, rows.values())) >= max_rows:
        task = queue = OTHER
    return rows.setdefault(task, {}).setdefault(queue, Figures())
