"""The job that runs in this thread or coroutine, whose store calls wait out a busy store."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, TypeVar

from taskmq.errors import TransportBusy

if TYPE_CHECKING:
    from taskmq.context import TaskContext

__all__ = ["active_context", "retry_in_job", "without_retries"]

R = TypeVar("R")
BUSY_TIMEOUT = 120.0
"""Seconds for which a job's call is repeated while the store is busy."""

active_context: ContextVar[TaskContext | None] = ContextVar("taskmq_context", default=None)
"""Set by the executor."""
_may_retry = ContextVar("taskmq_may_retry", default=True)


def retry_in_job(call: Callable[[], R], error: TransportBusy) -> R:
    """Repeat a call that a busy store has refused, if it would otherwise fail a running job."""
    context = active_context.get() if _may_retry.get() else None
    deadline = time.monotonic() + BUSY_TIMEOUT
    while context is not None and not context.cancelled and time.monotonic() < deadline:
        context.log.warning("waiting for the store", error=str(error))
        try:
            return call()
        except TransportBusy as again:
            error = again
    raise error


@contextmanager
def without_retries() -> Iterator[None]:
    """Let store calls raise `TransportBusy` on time, for a caller that handles it."""
    token = _may_retry.set(False)
    try:
        yield
    finally:
        _may_retry.reset(token)
