"""The threads in which taskmq makes its own blocking calls for coroutines."""

from __future__ import annotations

import os
import threading
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from typing import TypeVar

from .bounded_waits import this_thread
from .supervision import SupervisedThread
from .thread_names import CALL_THREAD

__all__ = ["EXECUTOR_SIZE", "STORE_THREADS", "BoundedThreads", "run_call"]

R = TypeVar("R")

EXECUTOR_SIZE = min(32, (os.cpu_count() or 1) + 4)
"""The size of asyncio's default executor."""


def run_call(function: Callable[[], R], future: Future[R]) -> Callable[[], None]:
    """Call ``function`` unless it is cancelled. Returns the call that reports the outcome."""
    if not future.set_running_or_notify_cancel():
        return lambda: None
    try:
        return partial(future.set_result, function())
    except BaseException as error:
        return partial(future.set_exception, error)


class BoundedThreads:
    """Up to ``limit`` daemon threads, started on demand. Calls start in order. A thread in a
    `taskmq.base.threads.bounded_waits.long_wait` does not count, since it may wait for a later
    call."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self._reset()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._reset)

    def _reset(self) -> None:
        self._changed = threading.Condition(threading.Lock())
        self._calls: deque[Callable[[], Callable[[], None]]] = deque()
        self._counted = self._idle = 0

    def submit(self, function: Callable[[], R]) -> Future[R]:
        """Raises ``RuntimeError`` if there is no thread and the system refuses one."""
        future: Future[R] = Future()
        with self._changed:
            self._calls.append(partial(run_call, function, future))
            try:
                self._add_thread()
            except RuntimeError:
                if not self._counted:
                    self._calls.pop()
                    raise
            self._changed.notify()
        return future

    def _add_thread(self) -> None:
        if len(self._calls) > self._idle and self._counted < self.limit:
            SupervisedThread(self._run, CALL_THREAD, can_drain=False).start()
            self._counted += 1
            self._idle += 1

    def _run(self) -> None:
        this_thread.uncounted = self._uncounted
        while (call := self._next_call()) is not None:
            report = call()
            with self._changed:
                self._idle += 1  # before the report, which may lead to the next call
            report()
            del call, report  # do not keep the result while idle

    def _next_call(self) -> Callable[[], Callable[[], None]] | None:
        with self._changed:
            while not self._calls and self._counted <= self.limit:
                self._changed.wait()
            self._idle -= 1
            if self._counted <= self.limit:
                return self._calls.popleft()
            self._counted -= 1
            self._changed.notify()
            return None

    @contextmanager
    def _uncounted(self) -> Iterator[None]:
        this_thread.uncounted = nullcontext  # waits may be nested
        with self._changed, suppress(RuntimeError):  # the calls then wait for an existing thread
            self._counted -= 1
            self._add_thread()
        try:
            yield
        finally:
            this_thread.uncounted = self._uncounted
            with self._changed:
                self._counted += 1


STORE_THREADS = BoundedThreads(EXECUTOR_SIZE)
