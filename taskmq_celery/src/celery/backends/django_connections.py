"""Repeat a call of a Django result backend after the database has closed its connection.

Django replaces such a connection only between requests, and a worker only around tasks. The
worker's main process and a long task would otherwise keep using it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, TypeVar

__all__ = ("reconnecting",)

T = TypeVar("T")

MAX_RECONNECTS = 10
"""A connection pool can hand out several closed connections in a row."""


def reconnecting(call: Callable[[], T]) -> T:
    """Return ``call()``, which must be safe to repeat."""
    repeats = 0
    while True:
        try:
            return call()
        except Exception as error:
            idle = _idle_connections(error)
            closed = [each for each in idle if each.errors_occurred and not each.is_usable()]
            # After an error in a transaction of the call's own, Django has reconnected already.
            if repeats >= (MAX_RECONNECTS if closed else 1 if idle else 0):
                raise
            for each in closed:
                each.close()
            repeats += 1


def _idle_connections(error: Exception) -> list[Any]:
    """After a connection error of Django: this thread's open connections, except those in a
    transaction, whose owner must see that it is lost."""
    db = sys.modules.get("django.db")  # optional dependency
    if db is None or not isinstance(error, (db.InterfaceError, db.OperationalError)):
        return []
    opened = (each for each in db.connections.all() if each.connection is not None)
    return [each for each in opened if each.autocommit and not each.in_atomic_block]
