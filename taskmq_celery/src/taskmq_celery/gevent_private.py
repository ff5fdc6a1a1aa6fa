"""The private names of gevent that we use."""

from __future__ import annotations

from typing import Any

from taskmq.base.imports import Library

GEVENT = Library("gevent", "gevent==26.9.0")


def semaphore_of(pool: object) -> Any:
    """The semaphore that counts a pool's free slots. gevent has no public way to resize a pool."""
    return GEVENT.get(pool, "_semaphore")
