"""Ask a database where its outbox table is, and what a connection may do with it."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any, NamedTuple
from urllib.parse import parse_qs

from django.db import DatabaseError

__all__ = ["TABLE", "VENDORS", "Access", "access_of", "default_table", "visible_table"]

TABLE = "taskmq_django_outbox"
VENDORS = ("mysql", "postgresql", "sqlite")

NAME = "relnamespace::regnamespace || '.' || relname"
POSTGRES_ACCESS = f"""
SELECT {NAME}, pg_table_is_visible(oid),
    has_table_privilege(oid, 'INSERT'), has_table_privilege(oid, 'DELETE'),
    current_setting('transaction_read_only')::bool OR NOT EXISTS (
        SELECT FROM pg_class WHERE relkind = 'r' AND has_table_privilege(oid, 'INSERT, DELETE')
    )
FROM (SELECT) AS always LEFT JOIN pg_class ON relname = '{TABLE}'
"""  # noqa: S608  # constants
MYSQL_NO_TABLE = 1146
MYSQL_READ_ONLY = (1142, 1290, 1792, 1836)
"""No privilege; a read-only server, transaction or storage engine."""


class Access(NamedTuple):
    """Without the table, a connection may neither insert nor relay."""

    is_read_only: bool = False
    may_insert: bool = False
    may_relay: bool = False
    table: str = TABLE
    """The name for SQL. On PostgreSQL it has the schema, so a tenant's search path is ignored."""


def access_of(connection: Any) -> Access:
    """This neither aborts an open transaction nor leaves it with a lock on rows or a file."""
    ask = {"mysql": _mysql, "postgresql": _postgres, "sqlite": _sqlite}.get(connection.vendor)
    if ask is None:
        return Access()
    with connection.cursor() as cursor:
        return ask(connection, cursor)


def visible_table(connection: Any) -> str | None:
    """The qualified name of the outbox table in a PostgreSQL connection's search path."""
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT max({NAME}) FROM pg_class WHERE oid = to_regclass('{TABLE}')")  # noqa: S608  # constants
        name: str | None = cursor.fetchone()[0]
    return name


def default_table(connection: Any) -> str | None:
    """The `visible_table` of a new connection, which is the one that workers relay."""

    def ask() -> str | None:
        with closing(connection.copy()) as new:
            new.settings_dict["OPTIONS"].pop("pool", None)  # the caller may hold its last place
            return visible_table(new)

    with ThreadPoolExecutor(1, "taskmq-outbox") as thread:  # a thread may have a current tenant
        return thread.submit(ask).result()


def _postgres(connection: Any, cursor: Any) -> Access:
    cursor.execute(POSTGRES_ACCESS)
    rows = cursor.fetchall()
    table, is_visible, *_, is_read_only = rows[0]
    if is_read_only or table is None:
        return Access(is_read_only)
    if len(rows) > 1 or not is_visible:  # tenants or other projects have tables too
        table = default_table(connection) or visible_table(connection)
    found = (Access(False, row[2], row[3], table) for row in rows if row[0] == table)
    return next(found, Access())


def _mysql(connection: Any, cursor: Any) -> Access:
    try:
        cursor.execute(f"INSERT INTO {TABLE} SELECT * FROM {TABLE} WHERE FALSE")  # noqa: S608  # a constant
    except DatabaseError as error:
        if error.args[0] not in (MYSQL_NO_TABLE, *MYSQL_READ_ONLY):
            raise
        return Access(is_read_only=error.args[0] != MYSQL_NO_TABLE)
    cursor.execute("SELECT @@read_only + 0")  # an administrator can write even to a replica
    return Access(is_read_only=True) if cursor.fetchone()[0] else Access(False, True, True)


def _sqlite(connection: Any, cursor: Any) -> Access:
    """Any query on a table would keep a lock, and so block another alias of the same file."""
    options = parse_qs(str(connection.settings_dict["NAME"]).partition("?")[2])
    file = cursor.execute("PRAGMA database_list").fetchall()[0][2]
    if (
        options.get("mode") == ["ro"]
        or options.get("immutable") == ["1"]
        or cursor.execute("PRAGMA query_only").fetchone()[0]
        or (file and not os.access(file, os.W_OK))
    ):
        return Access(is_read_only=True)
    try:
        cursor.execute(f"EXPLAIN SELECT 1 FROM {TABLE}").fetchall()  # noqa: S608  # a constant
    except DatabaseError as error:
        if TABLE not in str(error):
            raise
        return Access()
    return Access(False, True, True)
