"""The context of the job that runs in this thread or coroutine."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Protocol

__all__ = ["running_job"]


class HasEndings(Protocol):
    """The part of `taskmq.TaskContext` that `taskmq.errors` uses."""

    def _note_ending(self, ending: object) -> None: ...


running_job: ContextVar[HasEndings | None] = ContextVar("taskmq_context", default=None)
"""Set by the executor. Higher layers use it as `taskmq.tasks.context.active_context`."""
