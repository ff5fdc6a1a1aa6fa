"""Buffer received notices by queue until the next exchange."""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from .notice import Notice

__all__ = ["Arrival", "NoticeBuffer"]


class Arrival(NamedTuple):
    """A received message. ``link`` numbers its connection, the only one where ``tag`` is valid."""

    notice: Notice
    tag: Any
    link: int


class NoticeBuffer:
    """Filled by the consumer's thread and emptied by exchanges. An arrival has one owner."""

    def __init__(self) -> None:
        self.changed = threading.Condition()
        """Notified of arrivals, and of changes in the consumer's connection state."""
        self._arrivals: dict[str, deque[Arrival]] = {}
        self._missing = 0  # arrivals that the waiter still needs

    def put(self, arrival: Arrival) -> None:
        with self.changed:
            self._arrivals.setdefault(arrival.notice.queue, deque()).append(arrival)
            self._missing -= 1
            if self._missing == 0:  # notifying for each would switch threads every time
                self.changed.notify_all()

    def put_back(self, arrivals: Sequence[Arrival]) -> None:
        """Return arrivals to the front of their queues, in this order."""
        with self.changed:
            for arrival in reversed(arrivals):
                self._arrivals.setdefault(arrival.notice.queue, deque()).appendleft(arrival)

    def take(self, queues: Iterable[str], limit: int) -> list[Arrival]:
        """At most ``limit`` of some queues, the most urgent first."""
        with self.changed:
            taken: list[Arrival] = []
            for queue in queues:
                waiting = self._arrivals.get(queue)
                while waiting and len(waiting) > 0:
                    taken.append(waiting.popleft())
            taken.sort(key=lambda arrival: -arrival.notice.priority)  # stable
            if len(taken) > limit:
                for arrival in reversed(taken[limit:]):
                    self._arrivals[arrival.notice.queue].appendleft(arrival)
            return taken[:limit]

    def clear(self, queue: str | None = None) -> list[Arrival]:
        """Take everything, of one queue or of all."""
        with self.changed:
            names = list(self._arrivals) if queue is None else [queue]
            return [each for name in names for each in self._arrivals.pop(name, ())]

    def count(self, queues: Iterable[str]) -> int:
        with self.changed:
            return sum(len(self._arrivals.get(queue, ())) for queue in queues)

    def wait(
        self, queues: Sequence[str], count: int, *, first: float, next_: float, longest: float
    ) -> bool:
        """Wait for ``count`` arrivals, and return whether there are any.

        The timeouts are ``first`` seconds for the first one, ``next_`` (up to twice that) for each
        further one, and ``longest`` in total.
        """
        ends = time.monotonic() + longest
        with self.changed:
            before = self.count(queues)
            while before < count:
                left = min(next_ if before else first, ends - time.monotonic())
                if left <= 0:
                    break
                self._missing = count - before if before else 1
                self.changed.wait(left)
                now = self.count(queues)
                if now <= before:
                    break  # silence, or the consumer has no connection any more
                before = now
            return before > 0
