"""Let a caller set a deadline for calls to a store.

>>> with within(5.0):
...     transport.enqueue(sealed)

A transport asks `left` before each step that waits. Other transports use their own timeouts.
"""

from __future__ import annotations

import time
from contextvars import ContextVar, Token

__all__ = ["anew", "has_deadline", "left", "within"]

FOREVER = float("inf")
LEAST = 0.001

_until: ContextVar[float] = ContextVar("taskmq_until", default=FOREVER)


class within:  # noqa: N801  # read as a statement
    """Limit the store calls in this block to ``seconds`` in total, or less if an outer block ends
    earlier."""

    # A class, because every store call enters such a block and a generator costs twice as much.
    __slots__ = ("_seconds", "_token")

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds

    def __enter__(self) -> None:
        until = min(_until.get(), time.monotonic() + self._seconds)
        self._token: Token[float] = _until.set(until)

    def __exit__(self, *error: object) -> None:
        _until.reset(self._token)


class anew(within):  # noqa: N801  # read as a statement
    """Like `within`, but regardless of an outer block: for one step of a long call that makes
    progress."""

    __slots__ = ()

    def __enter__(self) -> None:
        self._token = _until.set(time.monotonic() + self._seconds)


def has_deadline() -> bool:
    return _until.get() != FOREVER


def left(most: float) -> float:
    """Seconds that the next step may wait: at most ``most``, within the current deadline. Always
    positive, so that a late call fails with an ordinary timeout."""
    until = _until.get()
    if until == FOREVER:
        return most
    return max(LEAST, min(most, until - time.monotonic()))
