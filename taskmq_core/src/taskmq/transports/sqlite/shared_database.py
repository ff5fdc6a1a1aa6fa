"""A store inside an application's own database: its tables have the prefix ``taskmq_``.

The statements are written for a dedicated file, and the table names are rewritten before they run.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterable
from functools import lru_cache
from typing import Any, cast

__all__ = ["TABLES", "prefixed"]

TABLES = (
    "jobs",
    "envelopes",
    "patterns",
    "results",
    "turns",
    "edges",
    "inputs",
    "losses",
    "nodes",
    "keys",
    "rates",
    "lines",
    "served",
    "workers",
    "leases",
    "paused",
    "paused_workflows",
    "documents",
)
NAMES = re.compile(
    r"--[^\n]*|'[^']*'|:\w+"  # comments, strings and parameters stay as they are
    rf"|(CREATE (?:INDEX|TRIGGER) (?:IF NOT EXISTS )?|INDEXED BY "
    rf"|\b(?=(?:{'|'.join(TABLES)}|ordered_jobs)\b))"
)


@lru_cache(maxsize=512)
def _renamed(statement: str) -> str:
    return NAMES.sub(lambda m: m[0] if m[1] is None else f"{m[1]}taskmq_", statement)


class _PrefixedConnection:
    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection

    def execute(self, statement: str, values: Any = ()) -> sqlite3.Cursor:
        return self._connection.execute(_renamed(statement), values)

    def executemany(self, statement: str, values: Iterable[Any]) -> sqlite3.Cursor:
        return self._connection.executemany(_renamed(statement), values)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._connection, name)


def prefixed(connection: sqlite3.Connection) -> sqlite3.Connection:
    """A view of the connection whose statements reach the prefixed tables."""
    return cast("sqlite3.Connection", _PrefixedConnection(connection))
