"""Decide when a parked job is offered again."""

from __future__ import annotations

import math
import threading

__all__ = ["ParkDelays"]

MIN_DELAY, MAX_DELAY = 1.0, 30.0
DELAY_DIVISOR = 10
SPACING = 0.002
"""Seconds between the returns of jobs that are parked again. Without it, a large number of them
would keep a worker busy, and from the jobs of a lower priority."""


class ParkDelays:
    """The backoff of the jobs that one executor parks. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._last_return_at = -math.inf

    def next(self, parked_at: float | None, now: float) -> float:
        """Seconds until a job returns: a tenth of its time parked, from 1 to 30, and longer if
        many others are parked."""
        if parked_at is None:
            return MIN_DELAY
        backoff = min(MAX_DELAY, max(MIN_DELAY, (now - parked_at) / DELAY_DIVISOR))
        with self._lock:
            self._last_return_at = max(self._last_return_at + SPACING, now)
            return max(backoff, self._last_return_at - now)
