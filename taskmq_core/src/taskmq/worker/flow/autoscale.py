"""Decide how many slots a worker needs for its load."""

from __future__ import annotations

__all__ = ["INTERVAL", "Autoscale"]

INTERVAL = 1.0
"""Seconds between scaling decisions."""
SCALE_DOWN_DELAY = 10.0
"""Seconds that slots must be idle before any is removed. Scaling down waits longer than scaling up,
because a short lull does not mean that the load has dropped.
"""


class Autoscale:
    """Grows by half while all slots are busy; shrinks to the recent peak after an idle period."""

    def __init__(self, min_slots: int, max_slots: int) -> None:
        self._min_slots = min_slots
        self._max_slots = max_slots
        self._idle_since: float | None = None
        self._peak = 0  # peak number of busy slots since `_idle_since`

    def decide(self, slots: int, busy: int, now: float) -> int:
        """Return the target number of slots.

        ``busy`` counts the jobs that are running or waiting for a slot. ``now`` is in seconds of a
        monotonic clock.
        """
        if busy >= slots:
            self._idle_since = None
            return min(self._max_slots, slots + max(1, slots // 2))
        if self._idle_since is None:
            self._idle_since, self._peak = now, 0
        self._peak = max(self._peak, busy)
        if now - self._idle_since < SCALE_DOWN_DELAY:
            return slots
        peak, self._idle_since = self._peak, None
        return min(slots, max(self._min_slots, peak))
