"""Run broker calls in a thread, so that they delay neither tasks nor heartbeats."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from queue import SimpleQueue
from typing import TypeVar

from taskmq.base.threads.supervision import SupervisedThread
from taskmq.transport import MAX_BATCH_BYTES
from taskmq_celery.wire.messages import BrokerMessage

__all__ = ["BATCH", "Background", "batch_size"]

T = TypeVar("T")

BATCH = 500


class Background:
    """Runs calls in order. Their callbacks run in the thread that calls `run_callbacks`."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self.pending = 0
        """Calls whose callback has not run yet."""
        self._wake = wake
        self._calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._callbacks: deque[Callable[[], None]] = deque()
        self._thread = SupervisedThread(self._run, "taskmq-rabbitmq")
        self._is_closed = False

    def submit(self, call: Callable[[], T], then: Callable[[T | Exception], None]) -> None:
        """Run ``call`` in the thread, and pass its result or exception to ``then``."""

        def run() -> None:
            outcome: T | Exception
            try:
                outcome = call()
            except Exception as error:
                outcome = error
            self._callbacks.append(lambda: then(outcome))
            self._wake()

        self.pending += 1
        self._calls.put(run)
        if self._thread.ident is None:
            self._thread.start()

    def _run(self) -> None:
        while (call := self._calls.get()) is not None and not self._is_closed:
            call()

    def run_callbacks(self) -> None:
        while self._callbacks:
            self.pending -= 1
            self._callbacks.popleft()()

    def close(self) -> None:
        """Drop the calls that have not begun."""
        self._is_closed = True
        self._calls.put(None)


def batch_size(messages: Iterable[BrokerMessage]) -> int:
    """How many of these messages to publish at once."""
    count = size = 0
    for message in messages:
        count, size = count + 1, size + len(message.body)
        if count >= BATCH or size >= MAX_BATCH_BYTES:
            break
    return count
