"""Run blocking work for the asyncio pool in helper threads."""

from __future__ import annotations

import queue
from collections.abc import Callable

from taskmq.base.threads.supervision import SupervisedThread

__all__ = ["HelperThreads"]


class HelperThreads:
    """Up to ``limit`` daemon threads, started on demand and reused. Only one thread may submit
    work."""

    def __init__(self, limit: int | None = None) -> None:
        self._limit = limit
        self.busy = 0
        """The number of unfinished calls. The owner decrements it."""
        self._count = 0
        self._queue: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()

    def run(self, work: Callable[[], None]) -> None:
        self.busy += 1
        self._queue.put(work)
        if self.busy > self._count and self._count != self._limit:
            self._count += 1
            name = f"taskmq-side-{self._count}"
            SupervisedThread(self._run_thread, name, can_drain=False).start()

    def stop(self) -> None:
        """Stop the threads once the queued work is done."""
        for _ in range(self._count):
            self._queue.put(None)

    def _run_thread(self) -> None:
        while (work := self._queue.get()) is not None:
            work()
