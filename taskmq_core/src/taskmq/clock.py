"""The `Clock` protocol, which lets tests control time.

Use ``now()`` for instants that are stored or compared between processes, and ``monotonic()`` for
durations. Tests pass `taskmq.testing.FakeClock`.
"""

from __future__ import annotations

import time
from typing import Protocol

__all__ = ["Clock", "SystemClock"]


class Clock(Protocol):
    """Source of the current time, in float seconds."""

    def now(self) -> float:
        """Wall-clock time as seconds since the epoch, UTC."""

    def monotonic(self) -> float:
        """Seconds since an arbitrary start; never goes back."""


class SystemClock:
    """The system clock."""

    now = staticmethod(time.time)
    monotonic = staticmethod(time.monotonic)
