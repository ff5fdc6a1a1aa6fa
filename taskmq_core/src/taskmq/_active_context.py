"""The context of the job that runs in this thread or coroutine."""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .context import TaskContext

__all__ = ["active_context"]

active_context: ContextVar[TaskContext | None] = ContextVar("taskmq_context", default=None)
"""Set by the executor."""
