"""Kill replacement children that hang before their first job."""

from __future__ import annotations

import logging
import time

from .child_state import ChildState
from .termination import ABORTED, Terminator

__all__ = ["StartTimeout"]

logger = logging.getLogger("taskmq.pools")

MAX_DOUBLINGS = 5


class StartTimeout:
    """The timeout doubles with each kill, so that children that are merely slow do start.

    With ``seconds`` of ``None`` no child is killed. Callers hold the supervisor's lock.
    """

    def __init__(self, terminator: Terminator, seconds: float | None) -> None:
        self._terminator = terminator
        self._seconds = seconds
        self._doublings = 0
        self._deadlines: dict[ChildState, float] = {}

    def watch(self, child: ChildState) -> None:
        if self._seconds:
            self._deadlines[child] = time.monotonic() + self._seconds * 2**self._doublings

    def forget(self, child: ChildState) -> None:
        self._deadlines.pop(child, None)

    def kill_at(self) -> float | None:
        return min(self._deadlines.values(), default=None)

    def kill_overdue(self) -> None:
        for child, deadline in list(self._deadlines.items()):
            if child.ready:
                self.forget(child)
            elif time.monotonic() >= deadline:
                self.forget(child)
                self._doublings = min(self._doublings + 1, MAX_DOUBLINGS)
                logger.error("child %d did not finish starting in time; replacing it", child.pid)
                self._terminator.kill(child, ABORTED, None)
