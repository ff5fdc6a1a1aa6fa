"""Repeat the reads of a waiting caller during an outage.

``get`` and ``join`` declare a wait. Reads inside it follow the result backend's retry policy, and
give up when the caller's timeout has passed.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, NamedTuple, TypeVar

from kombu.exceptions import OperationalError
from kombu.utils.functional import retry_over_time

from celery import exceptions
from taskmq.base.threads.bounded_waits import long_wait
from taskmq.errors import TransportUnavailable
from taskmq.jobs.active_job import without_retries

__all__ = ["is_outage", "is_waiting", "limited_pause", "retried", "waiting"]

logger = logging.getLogger("celery.backends.base")

T = TypeVar("T")


class _Wait(NamedTuple):
    backend: Any
    deadline: float


_wait: ContextVar[_Wait | None] = ContextVar("wait", default=None)


@contextmanager
def waiting(backend: Any, timeout: float | None) -> Iterator[Callable[[], float | None]]:
    """A wait for results. Yields a function that returns the seconds that are left of it.

    A timeout that is not a number is left to the backend, because Celery ignores it for a result
    that has been read already: celery-progress passes a task id.
    """
    deadline = time.monotonic() + timeout if isinstance(timeout, (int, float)) else math.inf
    outer = _wait.get()
    token = _wait.set(_Wait(backend, min(deadline, outer.deadline) if outer else deadline))
    try:
        with long_wait():
            yield lambda: None if deadline == math.inf else max(0.0, deadline - time.monotonic())
    finally:
        _wait.reset(token)


def is_outage(backend: Any, error: BaseException) -> bool:
    """Whether a read failed because the backend's server or the store is unavailable."""
    lost = TransportUnavailable, OperationalError, OSError, exceptions.BackendGetMetaError
    if isinstance(error, (*lost, *getattr(backend, "connection_errors", ()))):
        return True
    return bool(backend.exception_safe_to_retry(error))


def is_waiting() -> bool:
    return _wait.get() is not None


def limited_pause(seconds: float, error: BaseException) -> float:
    """The pause before a retry, cut to the end of the wait. Raises ``TimeoutError`` after that."""
    wait = _wait.get()
    if wait is None:
        return seconds
    left = wait.deadline - time.monotonic()
    if left <= 0:
        raise exceptions.TimeoutError("The operation timed out.") from error
    return min(seconds, left)


def retried(read: Callable[[], T]) -> T:
    """Read from the engine's store; inside a wait, again while it is unavailable."""
    wait = _wait.get()
    if wait is None:
        return read()

    def pause(error: Exception, pauses: Iterator[float], count: int) -> float:
        if not count:
            logger.warning("Cannot read results, retrying: %s", error)
        return limited_pause(next(pauses), error)

    options = wait.backend.app.conf.get("result_backend_transport_options") or {}
    policy = {**wait.backend.retry_policy, **(options.get("retry_policy") or {})}
    errors = TransportUnavailable, OperationalError
    with without_retries():
        result: T = retry_over_time(read, errors, errback=pause, **policy)
    return result
