"""Run many simulations, in one process or several."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from typing import TextIO

from .run import simulate
from .schedule import Schedule

__all__ = ["Campaign", "Progress"]

CHUNK = 20
"""The number of seeds sent to a process at once."""
PROGRESS_INTERVAL = 10.0


@dataclass(frozen=True)
class Outcome:
    """A simulation's result, reduced to what another process has to send back."""

    counts: Counter[str]
    failed: Schedule | None


class Progress:
    """Sums the counters of finished simulations, and prints the progress periodically."""

    def __init__(self, total: int, stream: TextIO | None = None) -> None:
        self._total = total
        self._stream = stream
        self._counts: Counter[str] = Counter()
        self._began = self._printed_at = time.monotonic()

    def add(self, counts: Counter[str]) -> None:
        """Add the counters of a finished simulation."""
        self._counts += counts
        if self._stream is not None and time.monotonic() - self._printed_at > PROGRESS_INTERVAL:
            self._printed_at = time.monotonic()
            share = self._counts["seeds"] / self._total
            print(f"{share:4.0%}  {self.summary()}", file=self._stream, flush=True)

    def summary(self) -> str:
        """The totals and the elapsed time, in one line."""
        seconds = time.monotonic() - self._began
        counts = ", ".join(f"{count:,} {name}" for name, count in self._counts.items())
        return f"{counts} in {seconds:.1f} s"


class Campaign:
    """Runs seeds, in ``jobs`` processes."""

    def __init__(self, steps: int, transport: str, jobs: int = 1) -> None:
        self._steps = steps
        self._transport = transport
        self._jobs = jobs

    def run(self, seeds: Iterable[int], progress: Progress) -> Schedule | None:
        """Run until a schedule violates a rule, and return that schedule. Raises `ConfigError`."""
        for outcome in self._outcomes(seeds):
            progress.add(outcome.counts)
            if outcome.failed is not None:
                return outcome.failed
        return None

    def _outcomes(self, seeds: Iterable[int]) -> Iterator[Outcome]:
        if self._jobs == 1:
            yield from map(self._run_one, seeds)
            return
        with ProcessPoolExecutor(self._jobs) as pool:
            try:
                yield from pool.map(self._run_one, seeds, chunksize=CHUNK)
            finally:
                pool.shutdown(cancel_futures=True)

    def _run_one(self, seed: int) -> Outcome:
        report = simulate(seed, self._steps, self._transport)
        counts = Counter(
            seeds=1,
            steps=report.steps,
            jobs=report.jobs,
            runs=report.runs,
            crashes=report.crashes,
            faults=report.faults,
        )
        return Outcome(counts, report.schedule if report.violations else None)
