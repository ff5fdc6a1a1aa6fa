"""Django's connections in a job's threads: each borrows its driver connection for one call.

Django's own connection object stays with the job, and so does what libraries keep on it. It sees a
new connection for each call, as with its ``pool`` option.
"""

from __future__ import annotations

import logging
import math
import os
import re
import threading
import time
from collections.abc import Callable
from concurrent.futures import Executor
from functools import partial
from typing import Any
from weakref import WeakSet

from asgiref.sync import AsyncToSync
from django.db import connections

from taskmq.transactions.dbapi import is_in_transaction

from .connection_pool import ConnectionPool, Pooled

__all__ = ["DEFAULT_LIMIT", "BorrowedConnections"]

logger = logging.getLogger("taskmq.django")

DEFAULT_LIMIT = 10
CHECK_AFTER = 1.0
"""Seconds after which an idle connection is checked before it is used."""
_START = r"(?:\s|/\*.*?\*/|--[^\n]*\n)*"
_FLAGS = re.IGNORECASE | re.DOTALL
SET = re.compile(rf"{_START}(?:RE)?SET\s+(?!LOCAL\b|TRANSACTION\b|CONSTRAINTS\b)", _FLAGS)
SET_CONFIG = re.compile(r"\bset_config\s*\((?![^()]*,\s*true\s*\))", _FLAGS)
SESSION_OBJECT = re.compile(
    rf"{_START}(CREATE\s+(GLOBAL\s+|LOCAL\s+)?TEMP|LISTEN\b|PREPARE\b|DECLARE\b|LOCK\s+TABLES\b)",
    _FLAGS,
)
NOT_REPEATABLE = re.compile(r";\s*\S|\b(?:from|into)\b", _FLAGS)
"""Marks a statement that does more than change a setting."""
TAKES_LOCK = re.compile(r"\b(pg_(try_)?advisory_lock(_shared)?|get_lock)\s*\(", re.IGNORECASE)
RELEASES_LOCK = re.compile(r"\b(pg_advisory_unlock(_shared)?|release_lock)\s*\(", re.IGNORECASE)
MAX_SETTINGS = 20


class _Loan:
    """Follows one of Django's connections, as one of its ``execute_wrappers``."""

    def __init__(self, connection: Any, pool: ConnectionPool) -> None:
        self._connection, self._pool = connection, pool
        self._has_own_pool = bool(connection.settings_dict.get("OPTIONS", {}).get("pool"))
        self._is_lent = self._is_connecting = self._has_borrowed = False
        self._pooled: Pooled | None = None
        self._settings: list[Any] = []
        """The job's ``SET`` statements, which are repeated on each connection that it gets."""
        self._cursors: WeakSet[Any] = WeakSet()
        self._locks, self._has_session_objects = 0, False
        self._connect, connection.connect = connection.connect, self.connect
        self._open, connection.get_new_connection = connection.get_new_connection, self.borrow
        self._create_cursor, connection.create_cursor = connection.create_cursor, self.create_cursor
        connection.execute_wrappers.append(self)

    def connect(self) -> None:
        connection = self._connection
        if self._is_lent:
            self._forget_closed_session()
            self._release(None)
        self._is_connecting = True
        try:
            self._connect()
            for statement, values in self._settings:
                with connection.wrap_database_errors, connection.connection.cursor() as cursor:
                    cursor.execute(statement, *([] if values is None else [values]))
        finally:
            self._is_connecting = False

    def borrow(self, parameters: object) -> object:
        self._is_lent = True
        if self._has_own_pool:
            return self._open(parameters)
        self._pool.acquire(self)
        pooled = self._pool.take_idle(self._settings)
        while pooled is not None and not self._is_usable(pooled):
            pooled.close()
            pooled = self._pool.take_idle(self._settings)
        close_at = self._connection.close_at
        self._pooled = pooled or Pooled(
            self._open(parameters), math.inf if close_at is None else close_at
        )
        self._has_borrowed = True
        return self._pooled.driver

    def _is_usable(self, pooled: Pooled) -> bool:
        connection = self._connection
        is_check_due = connection.health_check_enabled and not self._has_borrowed
        if not is_check_due and time.monotonic() - pooled.idle_since < CHECK_AFTER:
            return True
        connection.connection = pooled.driver
        try:
            return bool(connection.is_usable())
        finally:
            connection.connection = None

    def create_cursor(self, name: str | None = None) -> object:
        self._cursors.add(cursor := self._create_cursor(name))
        return cursor

    def __call__(
        self, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Any
    ) -> Any:
        result = execute(sql, params, many, context)
        if not self._is_connecting:
            self._note(self._text_of(sql), params)
        return result

    def _text_of(self, sql: Any) -> str:
        if isinstance(sql, str | bytes):
            return sql if isinstance(sql, str) else sql.decode(errors="replace")
        as_string = getattr(sql, "as_string", None)  # psycopg's composed statements
        return str(sql if as_string is None else as_string(self._connection.connection))

    def _note(self, sql: str, params: object) -> None:
        if SET.match(sql) or SET_CONFIG.search(sql):
            self._settings = [each for each in self._settings if each != (sql, params)]
            if NOT_REPEATABLE.search(sql) or len(self._settings) >= MAX_SETTINGS:
                self._has_session_objects = True
            else:
                self._settings.append((sql, params))
        self._has_session_objects |= SESSION_OBJECT.match(sql) is not None
        self._locks += len(TAKES_LOCK.findall(sql)) - len(RELEASES_LOCK.findall(sql))

    def after_call(self, *, is_last: bool) -> None:
        """Return the connection, unless the job's next call needs the same one."""
        connection = self._connection
        if not self._is_lent or (_has_transaction(connection) and not is_last):
            return
        self._forget_closed_session()
        is_broken = connection.connection is None or (
            connection.errors_occurred and not connection.is_usable()
        )
        if is_broken:
            self._pool.suspect_idle()
        connection.errors_occurred = False
        has_cursor = not all(getattr(each, "closed", False) for each in self._cursors)
        is_needed = has_cursor or self._locks > 0 or self._has_session_objects
        if is_needed and not is_broken and not is_last:
            return
        pooled = None if is_broken or is_needed or _has_transaction(connection) else self._pooled
        if pooled is not None:
            pooled.settings, connection.connection = list(self._settings), None
        try:
            connection.close()  # without a driver, this still resets what a subclass has cached
        finally:
            self._release(pooled)

    def _forget_closed_session(self) -> None:
        """The settings outlast a lost connection, but not one that the application has closed."""
        if self._connection.connection is None and not self._connection.errors_occurred:
            self._settings = []

    def _release(self, pooled: Pooled | None) -> None:
        self._is_lent, self._pooled = False, None
        self._locks, self._has_session_objects = 0, False
        self._cursors.clear()
        if not self._has_own_pool:
            self._pool.release(self, pooled)


def _has_transaction(connection: Any) -> bool:
    driver = connection.connection
    if connection.in_atomic_block or driver is None:
        return bool(connection.in_atomic_block)
    is_open = is_in_transaction(driver)  # also after a plain BEGIN
    if connection.autocommit:
        return bool(is_open)
    return connection.settings_dict["AUTOCOMMIT"] or is_open is not False


class _ThisThread(threading.local):
    loans: list[_Loan] | None = None
    """``None`` unless the thread is a job's."""


class BorrowedConnections:
    """The `taskmq.support.job_threads.ThreadResources` of a process. SQLite needs no bound."""

    def __init__(self) -> None:
        self.limit = DEFAULT_LIMIT
        self._thread = _ThisThread()
        self._pools: dict[str, ConnectionPool] = {}
        self._inherited: list[object] = []
        self._create, connections.create_connection = connections.create_connection, self._created
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._forget_pools)

    def _forget_pools(self) -> None:
        """Closing an inherited connection would end the parent's session too."""
        self._inherited.append(self._pools)
        self._pools = {}

    def _created(self, alias: str) -> object:
        connection, loans = self._create(alias), self._thread.loans
        if loans is not None and connection.vendor != "sqlite":
            pool = self._pools.setdefault(alias, ConnectionPool(alias, self.limit))
            pool.limit = self.limit
            loans.append(_Loan(connection, pool))
        return connection

    def start(self) -> None:
        self._thread.loans = []

    def after_call(self) -> bool:
        self._return_loans(is_last=False)
        return any(map(_has_transaction, connections.all(initialized_only=True)))

    def close(self) -> None:
        self._return_loans(is_last=True)
        for connection in connections.all(initialized_only=True):
            _logging_errors(connection.close)
        for pool in list(self._pools.values()):
            pool.after_job()

    def _return_loans(self, *, is_last: bool) -> None:
        for loan in self._thread.loans or ():
            _logging_errors(partial(loan.after_call, is_last=is_last))

    def close_idle(self) -> None:
        """The worker stops."""
        for pool in list(self._pools.values()):
            pool.close()

    def waiting_caller(self) -> Executor | None:
        executor: Executor | None = getattr(AsyncToSync.executors, "current", None)
        return executor


def _logging_errors(close: Callable[[], None]) -> None:
    try:
        close()
    except Exception as error:  # the job's own call has succeeded
        logger.warning("cannot close a database connection: %s", error)
