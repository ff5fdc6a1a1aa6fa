"""Track the phase of the worker loop, so health checks can detect a stall."""

from __future__ import annotations

import time
from enum import Enum

__all__ = ["STUCK_AFTER", "LoopPhase", "StallDetector"]

STUCK_AFTER = 30.0
"""Seconds that one step of the loop may take, by default. It takes milliseconds."""
LONGEST_WAIT = 60.0
"""The loop itself waits for ten seconds at most."""
LONGEST_CALL = 300.0
"""A store that does not answer is no reason to end a worker. But its client has time limits, and
one that has not come back after so long never will."""


class LoopPhase(Enum):
    WORKING = "working"
    WAITING = "waiting"
    STORE = "in a call to the store"
    JOB = "running a job"  # in the loop's own thread


class StallDetector:
    """The loop says where it is, any thread may ask how long it has been there."""

    def __init__(self) -> None:
        self._last = (LoopPhase.WORKING, time.monotonic())  # one value: read without a lock

    def at(self, place: LoopPhase) -> None:
        """From now on."""
        self._last = (place, time.monotonic())

    def in_store_for(self) -> float:
        """Seconds that the loop's current call to the store has taken; 0 outside one."""
        place, since = self._last
        return time.monotonic() - since if place is LoopPhase.STORE else 0.0

    def stuck(self, after: float = STUCK_AFTER) -> str:
        """What the loop is stuck in, in words; empty while it moves. A job may take any time."""
        place, since = self._last
        longest = {
            LoopPhase.WORKING: after,
            LoopPhase.WAITING: LONGEST_WAIT,
            LoopPhase.STORE: LONGEST_CALL,
        }
        for_seconds = time.monotonic() - since
        if for_seconds <= longest.get(place, float("inf")):
            return ""
        return f"the loop has been {place.value} for {for_seconds:.0f} s"
