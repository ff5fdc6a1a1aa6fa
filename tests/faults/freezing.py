"""Freeze a process without freezing its store."""

import sqlite3
from contextlib import ExitStack, closing
from pathlib import Path

from tests.services.processes import suspend
from tests.waiting import PATIENCE


def freeze(pid: int, database: Path) -> None:
    """Stop a process. ``database`` is its SQLite store, if that file exists.

    A process that is stopped inside a SQLite transaction keeps the write lock, and no other process
    can take over. Holding the lock here makes sure that it stops outside one.
    """
    with ExitStack() as stack:
        if database.exists():
            connection = stack.enter_context(closing(sqlite3.connect(database, timeout=PATIENCE)))
            connection.execute("BEGIN IMMEDIATE")
        suspend(pid)
