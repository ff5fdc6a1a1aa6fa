"""Wake a worker on a broker message or a change in the state store.

New jobs are announced by messages. Changes without a message (a freed limit, a met dependency, a
resumed queue, the end of a job) arrive through the state store's listener. After such a wake-up the
listener briefly waits for a matching message, so that the broker decides which worker gets the job.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence

from taskmq.base.threads.bounded_waits import Wakeup
from taskmq.transport import Listener

__all__ = ["AmqpListener"]

BROKER_WAIT = 0.02
"""Seconds to wait for the message that may follow a change in the store."""


class AmqpListener:
    """A `taskmq.transport.Listener` for one waiting thread. It wraps the state store's listener."""

    def __init__(
        self, inner: Listener, queues: Sequence[str], on_close: Callable[[AmqpListener], None]
    ) -> None:
        self.queues = frozenset(queues)
        self._inner = inner
        self._on_close = on_close
        self._message = Wakeup()

    def clear(self) -> None:
        self._inner.clear()
        self._message.clear()

    def wait(self, timeout: float | None) -> bool:
        ends = None if timeout is None else time.monotonic() + timeout
        if not self._inner.wait(timeout):
            return False
        left = BROKER_WAIT if ends is None else min(BROKER_WAIT, ends - time.monotonic())
        self._message.wait(left)
        return True

    def call_back(self, on_change: Callable[[], None]) -> bool:
        return False  # `wait` has two stages, which a callback cannot express

    def wake(self) -> None:
        """Also called when a message has come."""
        self._message.set()
        self._inner.wake()

    def close(self) -> None:
        self._on_close(self)
        self._inner.close()
