"""Enforce each queue's ``max_running`` limit within one worker."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping

from taskmq.config import QueueConfig
from taskmq.transport import Delivery

__all__ = ["Quotas"]


class Quotas:
    """Counts a worker's held deliveries for the queues that set ``max_running``."""

    def __init__(self, queues: Iterable[str], declared: Mapping[str, QueueConfig]) -> None:
        self._declared = declared
        self._has_limits = any(each.max_running is not None for each in declared.values())
        self._held: Counter[str] = Counter()
        self.watch(queues)

    def watch(self, queues: Iterable[str]) -> None:
        """Set the queues that the worker consumes."""
        declared = self._declared
        limits = {name: declared[name].max_running for name in queues if name in declared}
        self._limits = {name: limit for name, limit in limits.items() if limit is not None}

    def hold(self, deliveries: Iterable[Delivery]) -> None:
        """Count these deliveries against their queues' limits."""
        if self._has_limits:
            self._held.update(delivery.queue for delivery in deliveries)

    def release(self, deliveries: Iterable[Delivery]) -> None:
        """Stop counting these deliveries."""
        if self._has_limits:
            self._held.subtract(delivery.queue for delivery in deliveries)

    def remaining(self) -> dict[str, int]:
        """The remaining quota of each limited queue, for a `taskmq.transport.Reservation`."""
        return {name: max(0, limit - self._held[name]) for name, limit in self._limits.items()}
