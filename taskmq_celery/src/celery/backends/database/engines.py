"""Share one bounded pool of connections among the database backends of a process.

Each thread and greenlet has a backend of its own. With a pool each, a worker with 300 greenlets
would take every connection of the server.
"""

from __future__ import annotations

import os
import threading
import weakref
from collections.abc import Callable, Mapping
from typing import Any

from sqlalchemy import event
from sqlalchemy.engine import Engine

__all__ = ("close_after_use", "closes_after_use", "shared_engine", "with_bounded_pool")

POOL_TIMEOUT = 120.0
"""Seconds to wait for a free connection. A burst of results can outlast SQLAlchemy's 30."""

_keys: weakref.WeakKeyDictionary[Engine, object] = weakref.WeakKeyDictionary()
"""The engines that backends hold, with their keys, which need not be hashable."""
_closing: weakref.WeakSet[Engine] = weakref.WeakSet()
_lock = threading.RLock()
_inherited_pools: list[object] = []
"""Never collected, because some drivers would then close the parent's connections."""


def shared_engine(key: object, create: Callable[[], Engine]) -> Engine:
    """The engine for an equal key, or else a new one."""
    with _lock:
        engine = next((each for each, known in list(_keys.items()) if known == key), None)
        if engine is None:
            engine = create()
            _keys[engine] = key
        return engine


def with_bounded_pool(options: Mapping[str, Any]) -> dict[str, Any]:
    """Options for SQLAlchemy's default pool of 15 connections, unless they choose another."""
    has_own_pool = options.get("poolclass") or options.get("pool")
    return dict(options) if has_own_pool else {"pool_timeout": POOL_TIMEOUT, **options}


def close_after_use(engine: Engine) -> None:
    """Keep no idle connection. The pool still limits how many are in use."""
    event.listen(engine, "checkin", _close)
    _closing.add(engine)


def closes_after_use(engine: Engine) -> bool:
    """Whether `close_after_use` was called for this engine."""
    return engine in _closing


def _close(connection: Any, record: Any) -> None:
    record.close()


def _replace_pools() -> None:
    global _lock  # another thread may have held it
    _lock = threading.RLock()
    for engine in list(_keys):
        _inherited_pools.append(engine.pool)
        engine.pool = engine.pool.recreate()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_replace_pools)
