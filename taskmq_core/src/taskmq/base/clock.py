"""The `Clock` protocol, which lets tests control time.

Use ``now()`` for instants that are stored or compared between processes, and ``monotonic()`` for
durations. Tests pass `taskmq.testing.FakeClock`.
"""

from __future__ import annotations

import importlib.util
import sys
from collections.abc import Callable
from functools import partial
from importlib.machinery import BuiltinImporter, ModuleSpec
from typing import Protocol

__all__ = [
    "Clock",
    "StoppableClock",
    "SystemClock",
    "boot_time",
    "lease_clock",
    "real_monotonic",
    "real_time",
]

# This module is imported on first use, when a test may have patched `time`. A private instance of
# the built-in module always has the original functions.
_time = importlib.util.module_from_spec(ModuleSpec("time", BuiltinImporter))  # type: ignore[arg-type]  # the class is the loader
BuiltinImporter.exec_module(_time)
real_time: Callable[[], float] = _time.time
real_monotonic: Callable[[], float] = _time.monotonic

boot_time: Callable[[], float]
"""A monotonic clock that goes on while the host is suspended. All its processes share it."""
if sys.platform == "linux":
    boot_time = partial(_time.clock_gettime, _time.CLOCK_BOOTTIME)
elif sys.platform == "darwin":  # `time.monotonic` uses another clock, which stops during sleep
    boot_time = partial(_time.clock_gettime, _time.CLOCK_MONOTONIC)
else:
    boot_time = real_monotonic


class Clock(Protocol):
    """Source of the current time, in float seconds."""

    def now(self) -> float:
        """Wall-clock time as seconds since the epoch, UTC."""

    def monotonic(self) -> float:
        """Seconds since an arbitrary start; never goes back."""


class SystemClock:
    """The system clock. Patches of the ``time`` module do not affect it."""

    now = staticmethod(real_time)
    monotonic = staticmethod(real_monotonic)


class StoppableClock(SystemClock):
    """The clock of a test's store. It shows the system's time until the test moves it."""

    def follow(self, clock: Clock) -> None:
        vars(self).update(now=clock.now, monotonic=clock.monotonic)

    def reset(self) -> None:
        vars(self).clear()


def lease_clock(clock: Clock) -> Callable[[], float]:
    """The time by which leases run out: `boot_time`, unless a test controls ``clock``."""
    return boot_time if clock.monotonic is real_monotonic else clock.monotonic
