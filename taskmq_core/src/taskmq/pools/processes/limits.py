"""The child's side of the soft time limit and of the memory limit."""

from __future__ import annotations

import mmap
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

__all__ = ["SoftLimit", "resident_bytes"]


class SoftLimit:
    """Raises ``error`` in a task when the worker signals its soft time limit.

    The timer is the worker's, so tasks are free to use ``signal.alarm``.
    """

    def __init__(self, error: Callable[[str], Exception]) -> None:
        self.is_due = False
        self._error = error
        self._seconds: float | None = None

    @contextmanager
    def __call__(self, seconds: float) -> Iterator[None]:
        """Let `expire` interrupt the block, whose limit is ``seconds``."""
        self._seconds = seconds
        try:
            if self.is_due:
                self.expire()
            yield
        finally:
            self._seconds = None

    def expire(self) -> None:
        """Raise the error now, or when the block starts."""
        self.is_due = True
        if self._seconds is not None:
            seconds, self._seconds = self._seconds, None
            raise self._error(f"timeout of {seconds:g} s is over")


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
