"""Ask a database what its open transaction has written.

An answer is an `Answer`, or a value that is different after each write.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from typing import Any

from taskmq.base.drivers.async_drivers import async_driver

from .base import Answer
from .drivers import POSTGRES, is_in_transaction, is_sqlite, library_of

__all__ = [
    "WITHOUT_SNAPSHOT",
    "ask_async_postgres",
    "ask_postgres",
    "fetch_value",
    "is_setting",
    "is_uncounted_write",
]

BY_LIBPQ_STATUS = {0: Answer.NOTHING, 1: Answer.BUSY, 2: None, 3: Answer.ABORTED}
"""Idle, active, in a transaction, and in a failed one. Any other connection is broken."""
IN_FAILED_TRANSACTION = "25P02"
WITHOUT_SNAPSHOT = ("SET", "RESET", "SHOW", "LOCK", "BEGIN", "SAVEPOINT", "RELEASE", "ROLLBACK")
"""The tags of the commands that PostgreSQL allows before ``SET TRANSACTION``."""

# A write to a foreign table assigns no transaction id.
PRECHECK = """
SELECT CASE
    WHEN txid_current_if_assigned() IS NULL AND NOT EXISTS (SELECT 1 FROM pg_foreign_table)
        THEN 'NOTHING'
    WHEN NOT (current_setting('track_counts')::bool
              AND has_table_privilege('pg_locks', 'SELECT')
              AND has_function_privilege('pg_lock_status()', 'EXECUTE'))
        THEN 'UNKNOWN'
END"""
# A row lock assigns an id too, and the id does not change with later writes. So this lists the row
# counts of the tables that are locked for writing, and of the catalogs, which DDL does not keep
# locked. Foreign tables have no counts. The catalogs that `OWN_DDL` can check are listed by name.
ROW_COUNTS = """
SELECT CASE WHEN bool_or(relkind = 'f') THEN 'UNKNOWN' ELSE coalesce(
    txid_current_if_assigned() || ' ' || string_agg(label || ':' || total, ' ' ORDER BY oid),
    'NOTHING') END
FROM (
    SELECT oid, relkind, pg_stat_get_xact_tuples_inserted(oid)
        + pg_stat_get_xact_tuples_updated(oid) + pg_stat_get_xact_tuples_deleted(oid) AS total,
        CASE WHEN oid < 16384 AND relname !~ '^pg_largeobject'
            AND (NOT relisshared OR relname = 'pg_shdepend')
            AND relnamespace = 'pg_catalog'::regnamespace
            AND (has_table_privilege(oid, 'SELECT') OR relname = 'pg_statistic')
        THEN relname::text ELSE oid::text END AS label
    FROM pg_class
    WHERE relkind IN ('r', 'm', 'f') AND (oid < 16384 OR oid = ANY (ARRAY(
        SELECT relation FROM pg_locks
        WHERE pid = pg_backend_pid() AND mode NOT IN ('AccessShareLock', 'RowShareLock'))))
) AS tables
WHERE oid >= 16384 OR total > 0"""
# The counts include earlier transactions until the server flushes them. DDL of this transaction has
# left a lock, as DROP and ANALYZE do, or a catalog row that is visible although it is uncommitted.
OWN_DDL = """
SELECT EXISTS (
    SELECT 1 FROM pg_locks WHERE pid = pg_backend_pid() AND (locktype = 'object'
        OR locktype = 'relation' AND mode NOT IN ('AccessShareLock', 'RowShareLock')))"""
OR_OWN_ROW = """
OR EXISTS (
    SELECT 1 FROM (
        SELECT txid_current() + ((xmin::text::bigint - txid_current()) & 4294967295) AS writer
        FROM pg_catalog.{} WHERE age(xmin) <= 0 OFFSET 0
    ) AS recent
    WHERE CASE WHEN writer >= txid_snapshot_xmax(txid_current_snapshot()) THEN true
        ELSE txid_status(writer) = 'in progress' END)"""


def ask_postgres(driver: Any, connection: Any) -> object:
    """``connection`` is the driver's, or its DB-API adapter. Raises the driver's error if a query
    has aborted the transaction, whose commit would then be a silent rollback."""
    if (known := _from_status(driver)) is not None:
        return known
    try:
        text = fetch_value(connection, PRECHECK) or fetch_value(connection, ROW_COUNTS)
        if (check := _ddl_check(text)) and not fetch_value(connection, check):
            return Answer.NOTHING
    except Exception as error:
        return _from_error(driver, error)
    return Answer.__members__.get(text, text)


async def ask_async_postgres(driver: Any) -> object:
    """`ask_postgres` for an async connection of psycopg or asyncpg."""
    if (known := _from_status(driver)) is not None:
        return known
    run = (await async_driver(driver)).run
    try:
        text = (await run(PRECHECK, (), False)).rows[0][0]
        text = text or (await run(ROW_COUNTS, (), False)).rows[0][0]
        if (check := _ddl_check(text)) and not (await run(check, (), False)).rows[0][0]:
            return Answer.NOTHING
    except Exception as error:
        return _from_error(driver, error)
    return Answer.__members__.get(text, text)


def _ddl_check(counts: str) -> str | None:
    """If only catalogs have counts: the query for whether this transaction has changed them."""
    tables = [each.partition(":")[0] for each in counts.split()[1:]]
    if not tables or any(map(str.isdigit, tables)):
        return None
    return OWN_DDL + "".join(OR_OWN_ROW.format(each) for each in tables if each != "pg_statistic")


def _from_status(driver: Any) -> Answer | None:
    """A query would begin a transaction on an idle connection, and wait forever during a COPY."""
    library = library_of(driver)
    if library not in POSTGRES:
        return Answer.UNKNOWN
    if library != "asyncpg":
        return BY_LIBPQ_STATUS.get(driver.info.transaction_status, Answer.UNKNOWN)
    if is_in_transaction(driver):
        return None
    return Answer.UNKNOWN if driver.is_closed() else Answer.NOTHING


def _from_error(driver: object, error: Exception) -> Answer:
    if getattr(error, "sqlstate", None) == IN_FAILED_TRANSACTION:
        return Answer.ABORTED
    is_busy = type(error).__name__ == "InterfaceError"  # asyncpg has sent nothing
    if is_busy or not is_in_transaction(driver):
        return Answer.UNKNOWN
    raise error


def fetch_value(connection: Any, query: str) -> Any:
    options = {"row_factory": lambda _: tuple} if library_of(connection) == "psycopg" else {}
    with closing(connection.cursor(**options)) as cursor:
        cursor.execute(query)
        (row,) = cursor.fetchall()
    return next(iter(row.values())) if isinstance(row, Mapping) else row[0]


def is_setting(cursor: Any, statement: object) -> bool:
    """Whether PostgreSQL's reply is that to a command such as ``SET LOCAL``, and not to a query."""
    return _reply_tag(cursor, statement).startswith(WITHOUT_SNAPSHOT)


def _reply_tag(cursor: Any, statement: object) -> str:
    """SQLAlchemy's async cursors drop the tag, which is the statement's first word."""
    return str(getattr(cursor, "statusmessage", statement)).lstrip()[:16].upper()


def is_uncounted_write(driver: object, connection: Any, cursor: Any, statement: object) -> bool:
    """Whether the reply to a statement shows an effect that the row counts leave out: PostgreSQL's
    notifications, and SQLite's DDL and ``RETURNING`` clauses that are not yet read."""
    if not is_in_transaction(driver):
        return False
    columns = cursor.description
    if not is_sqlite(driver):
        if columns:
            return bool(columns[0][0] == "pg_notify")
        return _reply_tag(cursor, statement).startswith("NOTIFY")
    if columns:
        return bool(cursor.rowcount >= 0)
    return cursor.rowcount < 0 and not _is_transaction_control(connection, statement)


def _is_transaction_control(connection: Any, statement: object) -> bool:
    """Reading ``schema_version`` instead would take a lock, which can make a later write fail."""
    import sqlite3  # imported lazily: other databases do not need it

    try:
        with closing(connection.cursor()) as cursor:
            cursor.execute(f"EXPLAIN {statement}")
            return any(row[1] in ("Savepoint", "AutoCommit") for row in cursor.fetchall())
    except (sqlite3.Error, LookupError):
        return False
