"""Threads that make blocking calls for one event loop."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

from taskmq.frontend.aio import HelperThreads, call_soon

from .body import Ending

__all__ = ["LoopThreads"]


class LoopThreads:
    """At most ``limit`` daemon threads. Calls that end together wake the loop once."""

    def __init__(self, loop: asyncio.AbstractEventLoop, limit: int | None = None) -> None:
        self._loop = loop
        self._threads = HelperThreads(limit)
        self._ended: deque[tuple[Callable[[Ending], None], Ending]] = deque()
        self._is_wake_pending = False

    def run(self, call: Callable[[], object], on_end: Callable[[Ending], None]) -> None:
        """Call it in the loop's thread, where ``on_end`` is called too."""

        def work() -> None:
            try:
                self._ended.append((on_end, Ending(call())))
            except BaseException as error:
                self._ended.append((on_end, Ending(error=error)))
            if not self._is_wake_pending:
                self._is_wake_pending = True
                call_soon(self._loop, self._deliver)

        self._threads.run(work)

    def stop(self) -> None:
        self._threads.stop()

    def _deliver(self) -> None:
        self._is_wake_pending = False
        for _ in range(len(self._ended)):
            on_end, ending = self._ended.popleft()
            self._threads.busy -= 1
            on_end(ending)
