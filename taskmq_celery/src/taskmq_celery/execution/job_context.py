"""Carry the running job's context into another thread."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from taskmq.frontend.tasks import active_context

__all__ = ["with_job_context"]

T = TypeVar("T")


def with_job_context(function: Callable[..., T]) -> Callable[..., T]:
    """Bind a function to the current job. The calling thread keeps its other context variables."""
    job = active_context.get()

    def call(*args: Any) -> T:
        token = active_context.set(job)
        try:
            return function(*args)
        finally:
            active_context.reset(token)

    return call
