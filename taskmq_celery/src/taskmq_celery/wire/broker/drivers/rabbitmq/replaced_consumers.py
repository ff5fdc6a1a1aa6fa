"""Keep a replaced consumer of a quorum queue registered for as long as it holds messages.

When a node dies, a quorum queue takes back the messages of that node's consumers, but not those of
cancelled ones: they would wait until the node returns. Consuming with the old tag and a prefetch
limit of one registers such a consumer again, and gives it no room for further messages.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass, field

from .channel import Channel

__all__ = ["Consumer", "ReplacedConsumers"]

INTERVAL = 1.0
"""Seconds without a settlement before a consumer is registered again. An acknowledgement that the
queue has not applied yet would give it room."""


@dataclass(eq=False)
class Consumer:
    channel: Channel
    queue: str
    prefetch: int
    tag: str
    delivered: set[int] = field(default_factory=set)
    """The delivery tags of its unsettled messages."""


class ReplacedConsumers:
    """``register`` consumes with a consumer's tag, if its queue needs that."""

    def __init__(self, register: Callable[[Consumer], bool]) -> None:
        self._register = register
        self._held: dict[Consumer, int] = {}
        """How many messages each had at the last check."""
        self._check_at = 0.0

    def add(self, consumer: Consumer) -> None:
        self._held[consumer] = 0

    def check(self) -> None:
        if not self._held or time.monotonic() < self._check_at:
            return
        self._check_at = time.monotonic() + INTERVAL
        for consumer, before in list(self._held.items()):
            channel = consumer.channel
            if consumer.tag in channel.saturated:
                continue
            consumer.delivered = channel.unsettled.keys() & consumer.delivered
            self._held[consumer] = len(consumer.delivered)
            is_quiet = len(consumer.delivered) == before
            if not consumer.delivered or (is_quiet and not self._register(consumer)):
                del self._held[consumer]
