"""How many messages a worker prefetches when ``worker_prefetch_multiplier`` is not set."""

from __future__ import annotations

__all__ = ["AdaptivePrefetch"]

PERIOD = 1.0
SHARE = 8
"""A worker prefetches about an eighth of what it finishes in a period."""
MAX_AHEAD = 256


class AdaptivePrefetch:
    """Nothing behind long tasks, and enough short ones to hide the broker's latency."""

    def __init__(self) -> None:
        self.finished = 0
        """Tasks finished or scheduled in this period. The caller raises it."""
        self._period_end = 0.0
        self._previous = self._current = 0

    def ahead(self, now: float, needed: int) -> int:
        """Messages to hold beyond one for each slot: at least ``needed``.

        The answer is a power of two and falls once a period at most, because each change costs a
        round trip to the broker.
        """
        if now >= self._period_end:
            self._previous, self._current, self.finished = self._current, 0, 0
            self._period_end = now + PERIOD
        self._current = max(self._current, needed, min(self.finished // SHARE, MAX_AHEAD))
        wanted = max(self._previous, self._current)
        return 1 << (wanted - 1).bit_length() if wanted else 0
