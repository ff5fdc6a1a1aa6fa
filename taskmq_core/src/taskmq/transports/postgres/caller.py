"""Run statements in the caller's own connection and transaction.

A submit should need no second connection: callers that hold all of a pooler's would deadlock.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Sequence
from typing import Any

import psycopg
from psycopg.conninfo import conninfo_to_dict
from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row

from taskmq.base.drivers.async_bridge import BridgedConnection
from taskmq.errors import ConfigError, SchemaMismatch, WrongDatabase
from taskmq.transports._caller_connections import driver_connection

from . import schema
from .database import Database, Rows
from .errors import translate

__all__ = ["CallersConnection"]

LIBRARIES = ("psycopg", "psycopg2", "asyncpg")
NO_TRANSACTION = "the connection is in autocommit mode with no open transaction: begin one first"
IDENTITY = "SELECT current_database()::text, extract(epoch FROM pg_postmaster_start_time())::text"
"""Tells databases apart, whichever host name, user or pooler leads to them."""
HAS_SCHEMA = """
SELECT 1 FROM pg_class JOIN pg_namespace AS n ON n.oid = relnamespace
WHERE nspname = 'taskmq' AND relname = 'meta'
    AND has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(pg_class.oid, 'SELECT')
"""
MAY_WRITE_DOCUMENTS = """
SELECT 1 FROM pg_class JOIN pg_namespace AS n ON n.oid = relnamespace
WHERE nspname = 'taskmq' AND relname = 'documents'
    AND current_setting('transaction_read_only') = 'off'
    AND has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(pg_class.oid, 'INSERT')
"""
SCHEMA_VERSION = "SELECT version FROM taskmq.meta"


class _OtherDatabase(WrongDatabase, SchemaMismatch):
    """Also a `SchemaMismatch`, which is what callers catch for a database without the schema."""


class CallersConnection:
    """Runs statements on the caller's connection. Raises `ConfigError` if it is unusable.

    ``role`` names the database in errors: ``store`` or ``outbox``.
    """

    def __init__(self, database: Database, connection: object, role: str = "store") -> None:
        self._database = database
        self._connection: Any = driver_connection(connection)
        if isinstance(self._connection, BridgedConnection):
            driver, library = self._connection.driver, self._connection.library
        else:
            driver, library = self._connection, _library_of(self._connection)
        if library not in LIBRARIES:
            raise WrongDatabase(
                f"connection= must connect to the {role}'s database ({database.options.where}) "
                f"through psycopg, psycopg2 or asyncpg, got a connection of {library}"
            )
        if _is_autocommitting(driver):
            raise ConfigError(f"connection=: {NO_TRANSACTION}")
        if driver not in database.checked_callers:
            if library == "asyncpg" or not _has_address(driver, database.options.conninfo):
                self._check_database(role)
            with contextlib.suppress(TypeError):  # asyncpg's pool proxies have no weak references
                database.checked_callers.add(driver)

    def check_schema(self) -> None:
        """Read the schema's version. Unless it is a usable one, the store's own connection
        creates or checks the schema."""
        found = self.execute(HAS_SCHEMA, ()) and self.execute(SCHEMA_VERSION, ())
        if found and schema.OLDEST_SCHEMA <= found[0][0] <= schema.VERSION:
            self._database.has_schema = True
        else:
            self._database.prepare()

    def check_may_write_documents(self) -> None:
        """Raises `ConfigError` where an insert would fail, and so abort the transaction."""
        if not self.execute(MAY_WRITE_DOCUMENTS, ()):
            raise ConfigError("the transaction may not insert into the store's table documents")

    def execute(self, statement: str, values: Sequence[object]) -> Rows:
        """The rows of a statement. It never waits for, nor ends, the caller's transaction."""
        try:
            return self._execute(self._database.named(statement), values)
        except psycopg.Error as error:
            raise translate(error, self._database.options) from error
        except Exception as error:
            code = getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)
            if code is None:
                raise
            raise translate(_as_psycopg(code, error), self._database.options) from error

    def _execute(self, statement: str, values: Sequence[object]) -> Rows:
        connection = self._connection
        if isinstance(connection, BridgedConnection):
            return connection.execute(statement, values).fetchall()
        if isinstance(connection, psycopg.Connection):
            with connection.cursor(row_factory=tuple_row) as cursor:
                return cursor.execute(statement, values, prepare=False).fetchall()
        with contextlib.closing(connection.cursor()) as other:
            other.execute(statement, tuple(values))
            return [_plain(row) for row in other.fetchall()]

    def _check_database(self, role: str) -> None:
        """Jobs written to another database would never run."""
        database = self._database
        (theirs,) = self.execute(IDENTITY, ())
        if theirs != database.identity:
            (database.identity,) = database.call(IDENTITY)  # it changes with a server restart
        if theirs != database.identity:
            server = "" if theirs[1] == database.identity[1] else " of another server"
            raise _OtherDatabase(
                f"connection= must connect to the {role}'s database ({database.options.where}), "
                f"got one to the database {theirs[0]!r}{server}. Pass another connection, or put "
                f"this database in the {role}'s URL and run taskmq migrate-schema"
            )


def _has_address(driver: Any, conninfo: str) -> bool:
    """Whether a psycopg or psycopg2 connection has the host, port and database of ``conninfo``."""
    wanted, info = conninfo_to_dict(conninfo), driver.info
    if "hostaddr" in wanted or "service" in wanted:
        return False
    port = wanted.get("port") or os.environ.get("PGPORT", "5432")
    address = wanted.get("host"), str(port), wanted.get("dbname")
    return (info.host, str(info.port), info.dbname) == address


def _library_of(driver: object) -> str:
    """The top package of the connection's class, or of a base class that is a known driver."""
    packages = [base.__module__.partition(".")[0] for base in type(driver).__mro__]
    return next((name for name in packages if name in LIBRARIES), packages[0])


def _is_autocommitting(driver: Any) -> bool:
    if isinstance(driver, psycopg.Connection | psycopg.AsyncConnection):
        return driver.autocommit and driver.info.transaction_status == TransactionStatus.IDLE
    if hasattr(driver, "is_in_transaction"):  # asyncpg
        return not driver.is_in_transaction()
    status = getattr(driver, "get_transaction_status", None)  # psycopg2
    return bool(getattr(driver, "autocommit", False)) and (status is None or status() == 0)


def _as_psycopg(code: str, error: Exception) -> psycopg.Error:
    try:
        return psycopg.errors.lookup(code)(str(error))
    except KeyError:
        return psycopg.DatabaseError(str(error))


def _plain(row: Any) -> tuple[Any, ...]:
    return tuple(row.values()) if isinstance(row, dict) else tuple(row)
