"""Skip periodic calls to the store while a worker is idle."""

from __future__ import annotations

from collections.abc import Callable

from .clock import real_monotonic

__all__ = ["IdleGate"]


class IdleGate:
    """Lets a periodic call through after activity, and otherwise every ``interval`` seconds.

    ``activity`` returns a value that changes whenever the call may have something to do.
    """

    def __init__(
        self,
        interval: float,
        activity: Callable[[], object],
        monotonic: Callable[[], float] = real_monotonic,
    ) -> None:
        self.interval = interval
        self.was_idle = True
        """Whether the last call that passed followed no activity."""
        self._activity, self._monotonic = activity, monotonic
        self._seen = activity()
        self._due_at = 0.0

    def passes(self) -> bool:
        """Whether to make the call now. The first one always passes."""
        now, seen = self._monotonic(), self._activity()
        is_idle = seen == self._seen
        if is_idle and now < self._due_at:
            return False
        self.was_idle, self._seen, self._due_at = is_idle, seen, now + self.interval
        return True

    def reopen(self) -> None:
        """Let the next call through, as after one that failed."""
        self._due_at = 0.0
