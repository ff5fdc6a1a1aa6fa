"""Decide when to poll the state store even though the broker is delivering.

A ready job may have no message, because its sender was killed or the broker lost it. It is reserved
directly once an exchange has room left, but that never happens while the broker has a backlog. So
one exchange in ten, at most one a second, reserves from the store alone: highest priority first,
then oldest first.
"""

from __future__ import annotations

from collections.abc import Iterable

from taskmq.base.clock import Clock

__all__ = ["Sweep"]

EVERY = 1.0
"""Seconds for which the broker alone may fill exchanges while the store has more jobs."""
SHARE = 10
"""The fewest exchanges between two polls. With long jobs, a second has only a few."""


class Sweep:
    """Tracks how long, and how often, exchanges were filled without polling the store."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._filled: dict[frozenset[str], tuple[float, int]] = {}  # by their queues

    def postponed(self, queues: Iterable[str]) -> None:
        """An exchange was filled by the broker."""
        key = frozenset(queues)
        since, count = self._filled.get(key) or (self._clock.monotonic(), 0)
        self._filled[key] = since, count + 1

    def done(self, queues: Iterable[str]) -> None:
        """The store was polled, or had no other jobs."""
        self._filled.pop(frozenset(queues), None)

    def is_due(self, queues: Iterable[str]) -> bool:
        since, count = self._filled.get(frozenset(queues)) or (0.0, 0)
        return count >= SHARE and self._clock.monotonic() - since >= EVERY
