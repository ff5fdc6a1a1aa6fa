"""The child's side of the soft time limit and of the memory limit."""

from __future__ import annotations

import mmap
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from taskmq.errors import SoftTimeLimit
from taskmq.execution.endings import raise_pending_signal
from taskmq.tasks.context import TaskContext, active_context

__all__ = ["SoftLimit", "resident_bytes"]


class SoftLimit:
    """Raises ``error`` in a task when the worker signals its soft time limit.

    The timer is the worker's, so tasks are free to use ``signal.alarm``. If the limit
    ``is_final``, its error is also one of the job's endings, so catching it does not undo it.
    """

    def __init__(self, error: Callable[[str], Exception], *, is_final: bool) -> None:
        self.is_due = False
        self._error = error
        self._is_final = is_final
        self._seconds: float | None = None
        self._context: TaskContext | None = None  # of the running block, if the limit is final

    @contextmanager
    def __call__(self, seconds: float) -> Iterator[None]:
        """Let `expire` interrupt the block, whose limit is ``seconds``."""
        context = self._context = active_context.get() if self._is_final else None
        self._seconds = seconds
        try:
            if self.is_due:
                self.expire()
            yield
            if context is not None and self._seconds is None:
                raise_pending_signal(context)
        except Exception as error:
            if context is None or self._seconds is not None or isinstance(error, SoftTimeLimit):
                raise
            raise self._error_after(seconds) from error
        finally:
            self._seconds = self._context = None

    def expire(self) -> None:
        """Raise the error now, or when the block starts."""
        self.is_due = True
        if self._seconds is not None:
            seconds, self._seconds = self._seconds, None
            error = self._error_after(seconds)
            if self._context is not None:
                self._context.endings.append((error, None))
            raise error

    def _error_after(self, seconds: float) -> Exception:
        return self._error(f"timeout of {seconds:g} s is over")


def resident_bytes() -> int:
    """The resident memory of this process, or its peak if the current value is unavailable."""
    if sys.platform == "linux":
        descriptor = os.open("/proc/self/statm", os.O_RDONLY)
        try:
            return int(os.read(descriptor, 100).split()[1]) * mmap.PAGESIZE
        finally:
            os.close(descriptor)
    import resource  # Unix only

    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return peak if sys.platform == "darwin" else peak * 1024
