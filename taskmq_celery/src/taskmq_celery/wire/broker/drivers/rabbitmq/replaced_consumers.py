"""Keep a replaced consumer of a quorum queue registered for as long as it holds messages.

When a node dies, a quorum queue takes back the messages of that node's consumers, but not those of
cancelled ones: they would wait until the node returns. Consuming with the old tag and a prefetch
limit of one registers such a consumer again, and gives it no room for further messages.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from .channel import Channel

__all__ = ["INTERVAL", "Consumer", "ReplacedConsumers"]

INTERVAL = 0.05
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
    """``register`` consumes with a consumer's tag if its queue needs that, and says whether so."""

    def __init__(self, register: Callable[[Consumer], bool]) -> None:
        self.pending: dict[Consumer, int] = {}
        """The cancelled consumers, and how many messages each had at the last check."""
        self._register = register
        self._check_at = 0.0

    def add(self, consumer: Consumer) -> None:
        self.pending[consumer] = 0

    def check(self) -> None:
        if not self.pending or time.monotonic() < self._check_at:
            return
        self._check_at = time.monotonic() + INTERVAL
        for consumer, before in list(self.pending.items()):
            channel = consumer.channel
            held = consumer.delivered = channel.unsettled.keys() & consumer.delivered
            if held and len(held) != before:
                self.pending[consumer] = len(held)
                continue
            if held and self._register(consumer):
                channel.cancel_before_settling(consumer.tag, held, partial(self.add, consumer))
            del self.pending[consumer]
