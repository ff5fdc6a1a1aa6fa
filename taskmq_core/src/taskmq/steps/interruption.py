"""When a loop breaks off at a shutdown, and the warning for one that resumes without its state."""

from __future__ import annotations

import logging
from functools import lru_cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .protocols import StepContext

__all__ = ["Interruption", "warn_of_restart"]

logger = logging.getLogger("taskmq.steps")


class Interruption:
    def __init__(self, context: StepContext) -> None:
        self._context = context
        self._item_began_at: float | None = None
        self._item_seconds = 0.0

    def end_item(self) -> None:
        """Only items that begin during the shutdown are timed, so that one slow item before it
        does not cost the loop its time."""
        if self._context.is_stopping:
            now = self._context.clock.monotonic()
            if self._item_began_at is not None:
                self._item_seconds = now - self._item_began_at
            self._item_began_at = now

    def is_due(self, *, has_unsaved_locals: bool) -> bool:
        """A loop that would lose its local variables goes on while another item fits."""
        context = self._context
        if not context.is_stopping:
            return False
        return not has_unsaved_locals or context.loop_time_left() <= self._item_seconds


@lru_cache(maxsize=1000)
def warn_of_restart(job_id: str, task: str, loop: str) -> None:
    """Logs once for each loop of a job."""
    logger.warning(
        "job %s of %s resumes iterate(%r) without a saved state: its local variables started "
        "again, so totals and buffers lack the finished items. Keep them in state=, or pass "
        "state={} if the loop has none",
        job_id,
        task,
        loop,
    )
