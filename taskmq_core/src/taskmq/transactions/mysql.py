"""Ask MySQL or MariaDB how much a session has written."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import closing
from typing import Any

from taskmq.base.imports import Library

from .base import Answer, SessionCounts

__all__ = ["MYSQL", "ask_async_mysql", "ask_mysql"]

MYSQL = ("mysql", "mariadb")
"""The names of Django's vendor and of SQLAlchemy's dialects."""
ROWS = ("Handler_write", "Handler_update", "Handler_delete")
STATEMENTS = (
    "Com_insert",
    "Com_insert_select",
    "Com_update",
    "Com_update_multi",
    "Com_delete",
    "Com_delete_multi",
    "Com_replace",
    "Com_replace_select",
    "Com_load",
    "Com_create_table",
)
"""They include the statements of stored routines and triggers."""
OWN = "Com_show_status"
# It needs no privilege and begins no transaction, so SET TRANSACTION still works after it.
STATUS = f"SHOW SESSION STATUS WHERE Variable_name IN {(OWN, *ROWS, *STATEMENTS)}"

DISCARD_UNREAD_ROWS = {
    "pymysql": Library("PyMySQL", "PyMySQL==1.2.4"),
    "aiomysql": Library("aiomysql", "aiomysql==0.3.2"),
    "asyncmy": Library("asyncmy", "asyncmy==0.2.10"),
}
"""A query makes these drivers drop the rest of a streamed result. The others refuse it."""


def ask_mysql(driver: Any, connection: Any) -> SessionCounts | Answer:
    """``connection`` is the driver's, or its DB-API adapter."""
    if _has_unread_rows(driver):
        return Answer.BUSY
    try:
        with closing(connection.cursor()) as cursor:
            cursor.execute(STATUS)
            return _counts(cursor.fetchall())
    except Exception:  # each driver has its own errors, and none of them ends the transaction
        return Answer.UNKNOWN


async def ask_async_mysql(driver: Any) -> SessionCounts | Answer:
    """`ask_mysql` for a connection of aiomysql."""
    if _has_unread_rows(driver):
        return Answer.BUSY
    try:
        async with driver.cursor() as cursor:
            await cursor.execute(STATUS)
            return _counts(await cursor.fetchall())
    except Exception:
        return Answer.UNKNOWN


def _counts(rows: Iterable[Any]) -> SessionCounts | Answer:
    pairs = (row.values() if isinstance(row, Mapping) else row for row in rows)
    counts = {name: int(value) for name, value in pairs}
    if not counts[OWN]:  # a proxy, or a compatible server that does not count
        return Answer.UNKNOWN
    return SessionCounts(sum(counts[n] for n in ROWS), sum(counts[n] for n in STATEMENTS))


def _has_unread_rows(driver: object) -> bool:
    packages = (str(base.__module__).partition(".")[0] for base in type(driver).__mro__)
    library = next(filter(None, map(DISCARD_UNREAD_ROWS.get, packages)), None)
    if library is None:
        return bool(getattr(driver, "unread_result", False))  # mysql-connector-python
    feature = "Asking MySQL whether a step has written"
    if not library.supports(feature, (driver, "_result")):
        return True
    if (result := library.get(driver, "_result")) is None:
        return False
    is_known = library.supports(feature, (result, "unbuffered_active"), (result, "has_next"))
    return not is_known or bool(result.unbuffered_active or result.has_next)
