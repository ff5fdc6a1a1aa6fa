"""The cells of the benchmark. Stdlib only, because real Celery's process imports it."""

from __future__ import annotations

import threading
from dataclasses import dataclass
from itertools import product

STORES = ("memory", "sqlite", "redis", "postgres")
APIS = ("native", "celery")
SHAPES = ("fan-out", "fan-in", "wide", "chains", "map", "extend")
ENDINGS = ("success", "failing", "revoked", "retried")
RESULTS = {"small": 10, "large": 20_000}
"""Bytes of each result."""
BEGIN = "begin\n"
"""A client's line before the part that is measured. It then waits for an empty line."""


@dataclass(frozen=True)
class Cell:
    store: str
    api: str
    shape: str
    ending: str
    results: str

    def __str__(self) -> str:
        return f"{self.store:8} {self.api:6} {self.shape:7} {self.ending:7} {self.results:5}"

    @property
    def program(self) -> str:
        """The module that runs the cell, with a ``run`` function and this class."""
        return f"{__package__}.{'native' if self.api == 'native' else 'canvas'}"

    @property
    def value(self) -> str:
        return "x" * RESULTS[self.results]

    def expected(self, size: int) -> object:
        """The workflow's result. Each shape ends in lengths, so that this stays small."""
        length = RESULTS[self.results]
        if self.shape in ("fan-out", "wide"):
            return [length if self.shape == "fan-out" else 0] * size
        return length * size


def all_cells() -> list[Cell]:
    """Without large results for the endings that produce none."""
    cells = (Cell(*each) for each in product(STORES, APIS, SHAPES, ENDINGS, RESULTS))
    return [c for c in cells if c.results == "small" or c.ending in ("success", "retried")]


class Stage:
    """Counts the runs of a shape's wide stage, and makes them fail while it is broken."""

    def __init__(self, cell: Cell) -> None:
        self.is_broken = cell.ending in ("failing", "retried")
        self.runs = 0
        self._changed = threading.Condition()

    def run(self) -> None:
        with self._changed:
            self.runs += 1
            self._changed.notify_all()
            if self.is_broken:
                raise ConnectionError("the service is down")

    def wait_for(self, runs: int) -> None:
        with self._changed:
            self._changed.wait_for(lambda: self.runs >= runs)


def check(found: object, expected: object, what: str) -> None:
    if found != expected:
        raise AssertionError(f"{what}: {found!r:.60}, not {expected!r:.60}")
