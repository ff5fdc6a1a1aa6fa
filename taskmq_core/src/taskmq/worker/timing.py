"""The monotonic clock and random source of a worker, replaceable in simulations."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from taskmq.base.clock import real_monotonic
from taskmq.jobs.ids import random_fraction

__all__ = ["REAL", "Timing"]


@dataclass(frozen=True, slots=True)
class Timing:
    """``monotonic`` returns seconds, and ``draw`` a random number from 0 to 1."""

    monotonic: Callable[[], float] = real_monotonic
    draw: Callable[[], float] = random_fraction


REAL = Timing()
