"""Turn the running totals of the history and of events into recent rates."""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from taskmq.admin.history.figures import Figures

__all__ = ["RecentOutcomes"]

MIN_WINDOW = 20.0
"""Seconds. Workers write their figures in batches, so a shorter window would often be empty."""
MAX_SAMPLES = 1_800


class _Sample(NamedTuple):
    at: float
    attempts: int
    failed: int


class RecentOutcomes:
    """The totals only grow, whatever happens to the dead letters or to a worker. They are kept by
    day, and a day that is missing from a reading adds nothing."""

    def __init__(self) -> None:
        self._days: dict[int, Figures] = {}
        self._observed = 0
        self._samples: deque[_Sample] = deque(maxlen=MAX_SAMPLES)

    def add(self, at: float, days: dict[int, Figures], observed_failures: int) -> None:
        """``days`` are the stored totals by the start of each day."""
        _, attempts, failed = self._samples[-1] if self._samples else _Sample(at, 0, 0)
        for day, new in days.items():
            old = self._days.get(day, Figures())
            attempts += max(0, new.attempts - old.attempts)
            failed += max(0, new.failed - old.failed)
        failed += observed_failures - self._observed
        self._days, self._observed = days or self._days, observed_failures
        self._samples.append(_Sample(at, attempts, failed))

    def rates(self, write_interval: float) -> tuple[float | None, float | None]:
        """Stored attempts per second, and failures per minute. Until the workers have had
        ``write_interval`` seconds to report, a rate of zero is unknown."""
        last, window = self._samples[-1], max(MIN_WINDOW, 2 * write_interval)
        earlier = (each for each in reversed(self._samples) if each.at <= last.at - window)
        first = next(earlier, self._samples[0])
        seconds = last.at - first.at
        if seconds <= 0:
            return None, None
        zero, seconds = 0.0 if seconds >= write_interval else None, max(seconds, write_interval)
        attempts, failed = last.attempts - first.attempts, last.failed - first.failed
        return attempts / seconds or zero, 60 * failed / seconds or zero
