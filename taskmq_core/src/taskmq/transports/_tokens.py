"""A listener that is woken by another thread of this process."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from taskmq.base.threads.bounded_waits import Wakeup

__all__ = ["TokenListener"]


class TokenListener:
    """The signal of a `taskmq.transport.Listener`, for one waiting thread. `wake` is safe in a
    signal handler."""

    def __init__(self) -> None:
        self._wakeup = Wakeup()
        self._calls: deque[Callable[[], None]] = deque()  # the thread that pops a callback calls it

    def clear(self) -> None:
        self._wakeup.clear()

    def wait(self, timeout: float | None) -> bool:
        return self._wakeup.wait(timeout)

    def call_back(self, on_change: Callable[[], None]) -> bool:
        self._calls.append(on_change)
        if self._wakeup.is_set():  # an earlier wake() has missed this callback
            self._call()
        return True

    def wake(self) -> None:
        self._wakeup.set()
        self._call()

    def _call(self) -> None:
        while self._calls:
            try:
                on_change = self._calls.popleft()
            except IndexError:  # another thread has it
                return
            on_change()
