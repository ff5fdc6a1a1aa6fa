"""Exponential backoff with jitter for an unavailable store."""

from __future__ import annotations

from collections.abc import Callable

from taskmq.jobs.ids import random_fraction

__all__ = ["FIRST_DELAY", "Backoff"]

FIRST_DELAY, MAX_DELAY = 0.05, 5.0
MAX_DOUBLINGS = 16
"""Caps the exponent, which would overflow in a long outage."""


class Backoff:
    """Doubles from 0.05 s to 5 s. Jitter (50% to 100%) spreads out the retries of workers."""

    def __init__(self, draw: Callable[[], float] = random_fraction) -> None:
        self.failures = 0
        self._draw = draw

    def next(self) -> float:
        """Record a failure and return the seconds to wait."""
        delay = min(MAX_DELAY, FIRST_DELAY * 2.0 ** min(self.failures, MAX_DOUBLINGS))
        self.failures += 1
        return delay * (0.5 + self._draw() / 2)

    def reset(self) -> None:
        self.failures = 0
