"""Measure the tables of a store, and the space left on its disk."""

from __future__ import annotations

import shutil
import sqlite3
from collections import Counter
from pathlib import Path

from taskmq.errors import TransportUnavailable
from taskmq.transport.storage import Fullness, StoragePart, StorageUsage

from .rows import FINISHED
from .shared_database import TABLES

__all__ = ["storage_usage"]

FULL_BELOW, NEARLY_FULL_BELOW = 1 << 20, 100 << 20
"""Free bytes on the disk. Every write goes to the log first, which can grow by tens of MB."""
MAX_MEASURED = 1 << 30
"""Measuring the tables reads every page, so a larger file reports only their rows."""
COUNT_FINISHED = "SELECT count(*) FROM jobs WHERE phase = ? AND due_at IS NOT NULL"
TABLE_SIZES = """
SELECT tbl_name, pgsize FROM sqlite_master JOIN dbstat USING (name)
WHERE aggregate = TRUE AND tbl_name GLOB ?
"""


def storage_usage(connection: sqlite3.Connection, path: Path, prefix: str) -> StorageUsage:
    """``prefix`` comes before the table names in an application's database."""

    def number(statement: str, *values: object) -> int:
        return int(connection.execute(statement, values).fetchone()[0])

    page_size = number("PRAGMA page_size")
    used = number("PRAGMA page_count") * page_size
    sizes = _table_sizes(connection, prefix) if used <= MAX_MEASURED else {}
    parts = [
        StoragePart(name, number(f"SELECT count(*) FROM {name}"), sizes.get(prefix + name))  # noqa: S608  # our own names
        for name in TABLES
    ]
    parts.append(StoragePart("unused pages", size=number("PRAGMA freelist_count") * page_size))
    try:
        free = shutil.disk_usage(path.parent).free
    except OSError as error:
        raise TransportUnavailable(f"cannot read the free space of {path}: {error}") from error
    return StorageUsage(
        fullness=_fullness(free),
        used=used,
        free=free,
        finished_jobs=number(COUNT_FINISHED, FINISHED),
        parts=tuple(parts),
    )


def _fullness(free: int) -> Fullness:
    if free < FULL_BELOW:
        return "full"
    return "nearly_full" if free < NEARLY_FULL_BELOW else "ok"


def _table_sizes(connection: sqlite3.Connection, prefix: str) -> dict[str, int]:
    """The bytes of each table with its indexes; nothing if SQLite was built without ``dbstat``."""
    sizes = Counter[str]()
    try:
        for table, size in connection.execute(TABLE_SIZES, (f"{prefix}*",)):
            sizes[table] += size
    except sqlite3.OperationalError as error:
        if "dbstat" not in str(error):
            raise
    return sizes
