"""What each feature costs through each interface, with a usual number of items and ten times that.

    python -m tests.bench features [NAME...] [--size 50] [--store redis] [--api celery]

An item is a job, a step, a signal or a stream entry. The table has the larger size, worst first:

CPU       microseconds per item, of the client, its worker and the server
time      microseconds per item by the clock, which shows waits, but depends on the machine's load
requests  round trips per item; for SQLite, calls to the store
growth    the larger size's CPU or bytes over the smaller size's, whichever grew more; 10 is linear
beside    CPU as a multiple of the control's: plain jobs on the same store, submitted in one batch
          or, for features named single..., one by one; for payloads, the same large jobs in the
          store; for Celery programs on Redis and RabbitMQ, real Celery

To measure another source tree, put its src folders on PYTHONPATH. The exit code is 1 if a cell
fails or its growth is above 15.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from fnmatch import fnmatch
from functools import cache

from tests.bench.shapes.main import FLOORS, MAX_GROWTH
from tests.bench.shapes.measuring import Bench, Cost, SharedRedis, a_bench

from . import celery_programs, native
from .cells import APIS, DJANGO_FEATURES, STORES, Cell

ON_RABBITMQ = ("plain", "single", "delays", "retries", "priorities", "concurrency", "results")
"""The other native features do not involve the broker."""
STALL_IN_CELERY = [Cell("rabbitmq", "celery", f"single-{each}") for each in ("countdown", "rate")]
"""Celery's solo worker often does not finish these in a thread, so plain jobs are their control."""
HEADING = (
    "| feature | interface | store | CPU, µs | time, µs | requests | KB "
    "| growth | beside | control |\n"
    "|---|---|---|--:|--:|--:|--:|--:|--:|---|"
)


@dataclass(frozen=True)
class Row:
    cell: Cell
    items: int
    small: Cost
    large: Cost
    control_name: str
    control: Cost

    @property
    def error(self) -> str:
        return self.small.error or self.large.error

    @property
    def growth(self) -> float:
        cpu = self.large.cpu / max(self.small.cpu, FLOORS["cpu"])
        return max(cpu, self.large.bytes / max(self.small.bytes, FLOORS["bytes"]))

    @property
    def beside(self) -> float:
        """0 if the control has failed."""
        if self.error or self.control.error:
            return float("inf") if self.error else 0.0
        return self.large.cpu / self.control.cpu

    def __str__(self) -> str:
        name, cost = f"| {self.cell.feature} | {self.cell.api} | {self.cell.store} |", self.large
        if self.error:
            return f"{name} {self.error} |"
        each = f"{cost.cpu / self.items * 1e6:.0f} | {cost.seconds / self.items * 1e6:.0f}"
        each += f" | {cost.requests / self.items:.2f} | {cost.bytes / self.items / 1000:.1f}"
        beside = self.control.error or f"{self.beside:.1f}"
        return f"{name} {each} | {self.growth:.1f} | {beside} | {self.control_name} |"


def all_cells() -> Iterator[Cell]:
    for store in STORES:
        for feature, (apis, _) in native.FEATURES.items():
            if feature.startswith("stream") and store != "redis":
                continue
            if store != "rabbitmq" or feature in ON_RABBITMQ:
                yield from (Cell(store, api, feature) for api in apis)
        if store != "rabbitmq":
            yield from (Cell(store, "django", feature) for feature in DJANGO_FEATURES)
        yield from (Cell(store, "celery", feature) for feature in celery_programs.FEATURES)


def rows_of(bench: Bench, cells: Sequence[Cell], size: int) -> Iterator[Row]:
    cost = cache(bench.cost)
    for cell in cells:
        is_single = cell.feature.startswith("single") or cell.api == "celery"
        api = "async" if cell.api == "async" else "sync"
        plain = "large" if cell.feature == "payloads" else "single" if is_single else "plain"
        control = Cell(cell.store, api, plain)
        is_real = cell.api == "celery" and cell.store in ("redis", "rabbitmq")
        is_real = is_real and cell not in STALL_IN_CELERY
        small = cost(cell, size)
        large = small if small.error else cost(cell, 10 * size)
        if is_real:
            name, theirs = "Celery", bench.cost(cell, 10 * size, on_real_celery=True)
        else:
            name, theirs = control.feature, cost(control, 10 * size)
        yield Row(cell, 10 * size, small, large, name, theirs)


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.bench features", description=__doc__)
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.add_argument("names", nargs="*", default=["*"], help="features, or globs; default: all")
    parser.add_argument("--size", type=int, default=50, help="the smaller size (default: 50)")
    parser.add_argument("--seconds", type=int, default=30, help="each run's limit (default: 30)")
    parser.add_argument("--store", action="append", choices=STORES, help="default: all")
    parser.add_argument("--api", action="append", choices=APIS, help="default: all")
    options = parser.parse_args(arguments)
    cells = [
        cell
        for cell in all_cells()
        if cell.store in (options.store or STORES)
        and cell.api in (options.api or APIS)
        and any(fnmatch(cell.feature, name) for name in options.names)
    ]
    if not cells:
        parser.error(
            f"nothing matches; choose from {', '.join(sorted({c.feature for c in all_cells()}))}"
        )
    rows = []
    with a_bench(options.seconds, redis=SharedRedis) as bench:
        for cell in {(cell.store, cell.api): cell for cell in cells}.values():
            bench.cost(cell, 2)  # for the imports
        for row in rows_of(bench, cells, options.size):
            rows.append(row)
            print(row, file=sys.stderr)
    print(HEADING, *sorted(rows, key=lambda row: -row.beside), sep="\n")
    return int(any(row.error or row.growth > MAX_GROWTH for row in rows))
