"""Transactions on a plain connection of sqlite3, aiosqlite, psycopg, psycopg2 or asyncpg.

These drivers report neither commits nor rollbacks. A transaction that ends while the task goes on
counts as committed, and one that ends while an exception leaves the task as rolled back.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any

from taskmq.support.async_drivers import is_async_connection

from .base import CommitState, PendingCommit, Transaction

__all__ = ["DriverTransaction", "has_transaction_id", "is_in_transaction", "is_sqlite"]

SQLITE = ("sqlite3", "aiosqlite")
POSTGRES = ("psycopg", "psycopg2", "asyncpg")
IN_TRANSACTION = (1, 2, 3)
"""The values of libpq's transaction status, apart from idle and unknown."""
HAS_TRANSACTION_ID = "SELECT 1 WHERE txid_current_if_assigned() IS NOT NULL"


def _library_of(value: object) -> str | None:
    for base in value.__class__.__mro__:  # asyncpg's pool hands out proxies
        library = str(base.__module__).partition(".")[0]
        if library in SQLITE + POSTGRES and base.__name__.lower().endswith("connection"):
            return library
    return None


def is_sqlite(driver: object) -> bool:
    return _library_of(driver) in SQLITE


def is_in_transaction(driver: Any) -> bool | None:
    """``None`` if the value is not a connection of a known driver."""
    library = _library_of(driver)
    if library is None:
        return None
    try:
        if library in SQLITE:
            return bool(driver.in_transaction)
        if library == "asyncpg":
            return not driver.is_closed() and bool(driver.is_in_transaction())
        return not driver.closed and driver.info.transaction_status in IN_TRANSACTION
    except Exception:  # each driver has its own error for a connection that is closed or released
        return False


def has_transaction_id(connection: Any) -> bool:
    """Whether a PostgreSQL transaction has written or locked a row. True if it has failed."""
    try:
        if not hasattr(connection, "cursor"):  # the blocking wrapper of an async connection
            return bool(connection.execute(HAS_TRANSACTION_ID).fetchall())
        with closing(connection.cursor()) as cursor:
            cursor.execute(HAS_TRANSACTION_ID)
            return bool(cursor.fetchall())
    except Exception:  # the application gets the driver's error with its next statement
        return True


class _Commit(PendingCommit):
    def __init__(self) -> None:
        self.outcome = CommitState.OPEN

    @property
    def state(self) -> CommitState:
        return self.outcome


class DriverTransaction(Transaction):
    """The successive transactions of one connection."""

    def __init__(self, driver: Any) -> None:
        self._driver = driver
        self._is_sqlite = is_sqlite(driver)
        self.needs_confirmation = not self._is_sqlite
        self._writes = 0
        self._commit: _Commit | None = None

    @property
    def is_open(self) -> bool:
        return bool(is_in_transaction(self._driver))

    @property
    def database(self) -> object:
        return self

    @property
    def connection(self) -> object | None:
        return self._driver  # type: ignore[no-any-return]  # any driver

    @property
    def locked_file(self) -> str | None:
        if _library_of(self._driver) != "sqlite3":
            return None
        with suppress(self._driver.Error), closing(self._driver.cursor()) as rows:
            rows.row_factory = None
            return str(rows.execute("PRAGMA database_list").fetchone()[2])
        return None  # the connection belongs to another thread

    def changes(self) -> object:
        if self._is_sqlite:
            return self._driver.total_changes
        return self._writes or None

    def note_write(self) -> None:
        self._writes += 1

    def confirm_writes(self, connection: object) -> bool:
        return is_async_connection(connection) or has_transaction_id(connection)

    def may_have_written(self) -> bool:
        return self._is_sqlite or self.confirm_writes(self._driver)

    def pending_commit(self, on_commit: Callable[[], None]) -> PendingCommit:
        self._commit = self._commit or _Commit()
        return self._commit

    def check_ended(self, outcome: CommitState) -> None:
        """If the transaction has ended since the last check, assume this outcome."""
        if self._commit is not None and not self.is_open:
            self._commit.outcome, self._commit = outcome, None
