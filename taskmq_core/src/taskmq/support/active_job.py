"""The job that runs in this thread or coroutine, whose store calls wait out a busy store."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, TypeVar, cast

from taskmq._active_context import running_job
from taskmq.errors import TransportBusy

from .bounded_waits import long_wait

if TYPE_CHECKING:
    from taskmq.context import TaskContext

__all__ = ["active_context", "injected_values", "retries_while", "retry_in_job", "without_retries"]

R = TypeVar("R")
BUSY_TIMEOUT = 120.0
"""Seconds for which a job's call is repeated while the store is busy."""

active_context = cast("ContextVar[TaskContext | None]", running_job)
injected_values: ContextVar[Collection[object]] = ContextVar("taskmq_injected", default=())
"""The injected arguments of the running job. Steps follow the connections among them."""
_may_retry: ContextVar[Callable[[], bool]] = ContextVar("taskmq_may_retry", default=lambda: True)


def retry_in_job(call: Callable[[], R], error: TransportBusy) -> R:
    """Repeat a call that a busy store has refused, if it would otherwise fail a running job.

    Gives up at the job's deadline. Raises `JobCancelled` once the job is revoked or lost.
    """
    context, may_retry = active_context.get(), _may_retry.get()
    if context is None:
        raise error
    remaining = context.remaining()
    seconds = BUSY_TIMEOUT if remaining is None else min(BUSY_TIMEOUT, remaining)
    deadline = time.monotonic() + seconds
    while may_retry():
        context.check_cancelled()
        if time.monotonic() >= deadline:
            break
        context.log.warning("waiting for the store", error=str(error))
        try:
            with long_wait():
                return call()
        except TransportBusy as again:
            error = again
    raise error


@contextmanager
def retries_while(condition: Callable[[], bool]) -> Iterator[None]:
    """In this block, `retry_in_job` repeats a call only while ``condition`` holds."""
    token = _may_retry.set(condition)
    try:
        yield
    finally:
        _may_retry.reset(token)


@contextmanager
def without_retries() -> Iterator[None]:
    """Let store calls raise `TransportBusy` on time, for a caller that handles it."""
    with retries_while(lambda: False):
        yield
