"""Keep a replaced consumer of a quorum queue registered for as long as it holds messages.

When a node dies, a quorum queue takes back the messages of that node's consumers, but not those of
cancelled ones: they would wait until the node returns. Consuming with the old tag and a prefetch
limit of one registers such a consumer again, and gives it no room for further messages.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from .channel import Channel

__all__ = ["Consumer", "ReplacedConsumers"]

INTERVAL = 0.05
"""Seconds between two checks of a consumer that settles messages in quick succession. It is not
registered until it pauses, since each settlement would undo that. Others are registered at once."""
RECEIVING = 0.5
"""Seconds after a delivery in which more may be on their way. They have to be refused first."""


@dataclass(eq=False)
class Consumer:
    channel: Channel
    queue: str
    prefetch: int
    tag: str
    delivered: set[int] = field(default_factory=set)
    """The delivery tags of its unsettled messages."""
    received_at: float = -math.inf
    settled_at: float = -math.inf
    """When one of them was last seen to be settled."""


class ReplacedConsumers:
    """``register`` consumes with a consumer's tag if its queue needs that, and says whether so."""

    def __init__(self, register: Callable[[Consumer], bool]) -> None:
        self._due_at: dict[Consumer, float] = {}
        """The cancelled consumers, and when to register each if it settles nothing more."""
        self._register = register

    def add(self, consumer: Consumer) -> None:
        now = time.monotonic()
        is_receiving = now - consumer.received_at < RECEIVING
        self._due_at[consumer] = (now if is_receiving else consumer.settled_at) + INTERVAL

    def longest_wait(self, wanted: float) -> float:
        """Seconds until `check` has something to do, at most ``wanted``."""
        due_at = min(self._due_at.values(), default=math.inf)
        return max(0.0, min(wanted, due_at - time.monotonic()))

    def check(self) -> None:
        now = time.monotonic()
        for consumer in [each for each, due_at in self._due_at.items() if due_at <= now]:
            channel, is_busy = consumer.channel, False
            held = channel.unsettled.keys() & consumer.delivered
            if held != consumer.delivered:
                is_busy = now - consumer.settled_at < 2 * INTERVAL
                consumer.delivered, consumer.settled_at = held, now
            # RabbitMQ 3 applies a requeue out of order. A late one would give the consumer room.
            if held and (is_busy or now - channel.requeued_at < INTERVAL):
                self._due_at[consumer] = now + INTERVAL
                continue
            if held and self._register(consumer):
                channel.cancel_before_settling(consumer.tag, held, partial(self.add, consumer))
            del self._due_at[consumer]
