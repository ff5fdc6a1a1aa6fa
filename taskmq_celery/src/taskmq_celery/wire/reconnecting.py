"""Connect to a broker with kombu's retries, until the caller stops."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

__all__ = ["connect_unless"]


class _AbandonedError(BaseException):
    """Ends kombu's retries, which could take an `Exception` for a connection error."""


def connect_unless(should_abandon: Callable[[], object], connection: Any, **policy: Any) -> bool:
    """Call ``connection.ensure_connection(**policy)``, and return whether it has connected.

    ``should_abandon`` is checked after each failed attempt, and every second of the backoff.
    """

    def check() -> None:
        if should_abandon():
            raise _AbandonedError

    try:
        connection.ensure_connection(callback=check, **policy)
    except _AbandonedError:
        return False
    return True
