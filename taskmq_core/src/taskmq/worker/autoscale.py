"""Decide how many slots a worker needs for its load."""

from __future__ import annotations

__all__ = ["INTERVAL", "Autoscale"]

INTERVAL = 1.0
"""Seconds between two decisions."""
SCALE_DOWN_DELAY = 10.0
"""Seconds for which slots must have been idle before any is taken away: a process is made faster
than a lull is known to be one."""


class Autoscale:
    """Grows by half while all slots are busy; shrinks to the recent peak after an idle period."""

    def __init__(self, least: int, most: int) -> None:
        self._least = least
        self._most = most
        self._idle_since: float | None = None
        self._peak = 0  # most slots in use since then

    def decide(self, slots: int, busy: int, now: float) -> int:
        """How many slots there should be. ``busy``: jobs that have a slot or wait for one;
        ``now`` in seconds of any clock that only goes forward."""
        if busy >= slots:
            self._idle_since = None
            return min(self._most, slots + max(1, slots // 2))
        if self._idle_since is None:
            self._idle_since, self._peak = now, 0
        self._peak = max(self._peak, busy)
        if now - self._idle_since < SCALE_DOWN_DELAY:
            return slots
        peak, self._idle_since = self._peak, None
        return min(slots, max(self._least, peak))
