"""Track the phase of the worker loop, so health checks can detect a stall."""

from __future__ import annotations

import time
from enum import Enum

__all__ = ["MAX_STORE_CALL", "STORE_TIMEOUT", "STUCK_AFTER", "LoopPhase", "StallDetector"]

STUCK_AFTER = 30.0
"""The default limit in seconds for one step of the loop, which normally takes milliseconds."""
MAX_WAIT = 60.0
"""The loop itself waits for ten seconds at most."""
RESUME_GRACE = 0.2
STORE_TIMEOUT = 10.0
"""A worker is not ready while one call to the store has taken more seconds than this."""
MAX_STORE_CALL = 300.0
"""An unavailable store is no reason to restart a worker. But store clients have timeouts, so a call
that has not returned after this many seconds never will.
"""


class LoopPhase(Enum):
    STARTING = "starting"  # it may wait for the store or for hooks, without a limit
    WORKING = "working"
    WAITING = "waiting"
    STORE = "in a call to the store"
    JOB = "running a job"  # in the loop's own thread


class StallDetector:
    """The loop records its phase, and any thread can ask how long that phase has lasted."""

    def __init__(self, subject: str = "the loop") -> None:
        self._subject = subject
        self._last = (LoopPhase.STARTING, time.monotonic())  # one value: read without a lock

    def at(self, phase: LoopPhase) -> None:
        """Record that the loop enters ``phase`` now."""
        self._last = (phase, time.monotonic())

    def in_store_for(self) -> float:
        """Seconds that the loop's current call to the store has taken; 0 outside one."""
        phase, since = self._last
        return time.monotonic() - since if phase is LoopPhase.STORE else 0.0

    def stuck(self, after: float = STUCK_AFTER, *, in_store: float = MAX_STORE_CALL) -> str:
        """Describe the stall, or return an empty string if there is none. Jobs have no limit.

        ``in_store`` is the limit for a call to the store.
        """
        phase, since = self._last
        limits = {
            LoopPhase.WORKING: after,
            LoopPhase.WAITING: MAX_WAIT,
            LoopPhase.STORE: in_store,
        }
        for_seconds = time.monotonic() - since
        if for_seconds <= limits.get(phase, float("inf")):
            return ""
        return f"{self._subject} has been {phase.value} for {for_seconds:.0f} s"

    def confirmed_stall(self, after: float) -> str:
        """Like `stuck`, for a ping, which also fails for a store call that takes ``after`` seconds.

        A job may have kept all threads from running, so the loop first gets a moment to go on.
        """
        if not self.stuck(after, in_store=after):
            return ""
        time.sleep(RESUME_GRACE)
        return self.stuck(after, in_store=after)
