"""Back off when child processes crash repeatedly."""

from __future__ import annotations

import time
from collections.abc import Callable

__all__ = ["RespawnBackoff"]

FIRST_DELAY, MAX_DELAY = 0.1, 5.0
MAX_DOUBLINGS = 16
"""Caps the exponent, which would overflow after many crashes."""


class RespawnBackoff:
    """Delays respawning by 0.1 s to 5 s while children crash before finishing a job.

    There is no delay after the first crash, or after a child that had finished a job.
    """

    MAX_STARTUP_FAILURES = 3
    """The pool gives up after this many consecutive crashes if no child ever became ready."""

    def __init__(self, monotonic: Callable[[], float] = time.monotonic) -> None:
        self.failures = 0
        self.until = 0.0
        self._monotonic = monotonic

    def failed(self, *, lived: bool) -> float:
        """Record a crash; return the seconds to wait before the next spawn."""
        self.failures = 1 if lived else self.failures + 1
        if self.failures < 2:
            return 0.0
        wait = min(MAX_DELAY, FIRST_DELAY * 2.0 ** min(self.failures - 2, MAX_DOUBLINGS))
        self.until = self._monotonic() + wait
        return wait

    def refused(self) -> float:
        """Record a failure to spawn; return the seconds to wait before the next attempt."""
        self.failures = max(1, self.failures)
        return self.failed(lived=False)

    def reset(self) -> None:
        """Clear the backoff after a success."""
        self.failures, self.until = 0, 0.0
