"""Limit how long a finished task waits for its result backend once the worker is stopping.

Without a limit, Celery's timeouts and retries hold up a shutdown for many minutes. Forked children
see the stop through shared memory; spawned children do not, and wait as in Celery.
"""

from __future__ import annotations

import mmap
import struct
import time
from collections.abc import Callable
from contextvars import ContextVar
from typing import TypeVar

from taskmq.errors import TransportUnavailable

__all__ = ["ShutdownDeadline", "begin_shutdown", "call_bounded", "check", "is_bounded", "prepare"]

T = TypeVar("T")

LIMIT = 10.0
"""Seconds that a write may take, counted from the stop at the earliest."""
LIMIT_AFTER_FAILURE = 1.0
TIME = struct.Struct("d")

_began_at: ContextVar[float | None] = ContextVar("write_began_at", default=None)


class ShutdownDeadline(TransportUnavailable):
    """The result backend did not answer before a stopping worker's deadline."""


class _State:
    stopped_at: mmap.mmap | None = None
    limit = LIMIT


def prepare() -> None:
    """Call it before the worker forks."""
    _State.stopped_at, _State.limit = mmap.mmap(-1, TIME.size), LIMIT


def begin_shutdown() -> None:
    """Safe in a signal handler."""
    if _State.stopped_at is not None:
        TIME.pack_into(_State.stopped_at, 0, time.monotonic())


def call_bounded(write: Callable[[], T]) -> T:
    """Call ``write``. Inside it, `check` enforces the deadline."""
    if _State.stopped_at is None or is_bounded():
        return write()
    token = _began_at.set(time.monotonic())
    try:
        return write()
    finally:
        _began_at.reset(token)


def is_bounded() -> bool:
    """Whether the caller is inside `call_bounded`, in a worker."""
    return _began_at.get() is not None


def check() -> None:
    """Raises `ShutdownDeadline`. Backends call it while they wait."""
    began_at = _began_at.get()
    if began_at is None or _State.stopped_at is None:
        return
    (stopped_at,) = TIME.unpack_from(_State.stopped_at)
    if stopped_at and time.monotonic() > max(stopped_at, began_at) + _State.limit:
        _State.limit = LIMIT_AFTER_FAILURE
        raise ShutdownDeadline("the worker is stopping, and the result backend does not answer")
