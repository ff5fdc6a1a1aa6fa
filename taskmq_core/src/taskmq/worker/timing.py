"""The monotonic clock and random source of a worker, replaceable in simulations."""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from dataclasses import dataclass

__all__ = ["REAL", "Timing"]


@dataclass(frozen=True, slots=True)
class Timing:
    """``monotonic`` returns seconds, and ``draw`` a random number from 0 to 1."""

    monotonic: Callable[[], float] = time.monotonic
    draw: Callable[[], float] = random.random


REAL = Timing()
