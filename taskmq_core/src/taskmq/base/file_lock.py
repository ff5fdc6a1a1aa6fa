"""A lock between the processes of one host, which ends with its process."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from taskmq.errors import TransportUnavailable

__all__ = ["try_lock"]


@contextmanager
def try_lock(path: str, label: str) -> Iterator[bool]:
    """Yield whether the lock was free and is now held. Raises `TransportUnavailable`, beginning
    with ``label``, if the lock file cannot be used."""
    with ExitStack() as stack:
        try:  # SQLite's lock works on every system
            lock = sqlite3.connect(path, timeout=0, isolation_level=None)
            stack.callback(lock.close)
            lock.execute("PRAGMA journal_mode = MEMORY")
            lock.execute("BEGIN IMMEDIATE")
        except sqlite3.Error as error:
            if "locked" not in str(error):
                raise TransportUnavailable(f"{label}: {error}") from error
            is_ours = False
        else:
            is_ours = True
        yield is_ours
