"""Django's connections in a job's threads: each borrows its driver connection for one call.

Django's own connection object stays with the job, and so does what libraries keep on it.
"""

from __future__ import annotations

import logging
import math
import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import Executor
from functools import partial
from typing import Any
from weakref import WeakSet

from django.db import OperationalError, connections

from taskmq.jobs.active_job import active_context
from taskmq.transactions.django import SettingsWatch
from taskmq.transactions.django_connections import used_connections
from taskmq.transactions.drivers import is_in_transaction

from .connection_pool import ConnectionPool, Pooled
from .known_connections import waiting_caller
from .session_state import SessionState, Setting

__all__ = ["DEFAULT_LIMIT", "BorrowedConnections"]

logger = logging.getLogger("taskmq.django")

DEFAULT_LIMIT = 20
CHECK_AFTER = 1.0
"""Seconds after which an idle connection is checked before it is used."""


class _Loan(SettingsWatch):
    """Follows one of Django's connections, as one of its ``execute_wrappers``."""

    def __init__(self, connection: Any, pool: ConnectionPool) -> None:
        self._connection, self._pool = connection, pool
        self._has_own_pool = bool(connection.settings_dict.get("OPTIONS", {}).get("pool"))
        self._is_lent = self._has_connected = False
        self._pooled: Pooled | None = None
        self._session = SessionState()
        self._cursors: WeakSet[Any] = WeakSet()
        self._connect, connection.connect = connection.connect, self.connect
        self._open, connection.get_new_connection = connection.get_new_connection, self.open
        self._create_cursor, connection.create_cursor = connection.create_cursor, self.create_cursor
        connection.commit = partial(_in_order, connection.commit, self._session.commit)
        connection.rollback = partial(_in_order, self._session.roll_back, connection.rollback)
        connection.execute_wrappers.append(self)

    def connect(self) -> None:
        """Django sets up the job's first connection and each new one. Others are just attached."""
        connection = self._connection
        if self._is_lent:
            self._forget_closed_session()
            self._release(None)
        self._is_lent, settings = True, list(self._session.settings)
        pooled = self._pooled = None if self._has_own_pool else self._borrow(settings)
        if pooled is not None and self._has_connected:
            connection.connection = pooled.driver
            settings = [] if pooled.settings == settings else settings
        else:
            wrappers = list(connection.execute_wrappers)
            self._connect()
            if self._has_connected:  # receivers of `connection_created` have added theirs before
                connection.execute_wrappers[:] = wrappers
            self._has_connected = True
        for statement, values in settings:
            with connection.wrap_database_errors, connection.connection.cursor() as cursor:
                cursor.execute(statement, *([] if values is None else [values]))

    def _borrow(self, settings: list[Setting]) -> Pooled | None:
        was_in_time = not _is_timed_out()
        self._pool.acquire(self)
        if was_in_time and _is_timed_out():  # nobody awaits this call, and a retry would repeat it
            raise OperationalError("the job has timed out while it waited for a connection")
        pooled = self._pool.take_idle(settings)
        while pooled is not None and not self._is_usable(pooled):
            pooled.close()
            pooled = self._pool.take_idle(settings)
        return pooled

    def _is_usable(self, pooled: Pooled) -> bool:
        connection = self._connection
        is_check_due = (
            connection.settings_dict.get("CONN_HEALTH_CHECKS") and not self._has_connected
        )
        if not is_check_due and time.monotonic() - pooled.idle_since < CHECK_AFTER:
            return True
        connection.connection = pooled.driver
        try:
            return bool(connection.is_usable())
        finally:
            connection.connection = None

    def open(self, parameters: object) -> object:
        connection = self._connection
        if self._has_own_pool or not self._is_lent or connection.connection is not None:
            return self._open(parameters)  # the last two: a library opens one for itself
        if self._pooled is None:
            driver, expires_at = self._open(parameters), connection.close_at
            self._pooled = Pooled(driver, math.inf if expires_at is None else expires_at)
            self._pool.isolation_level = vars(connection).get("isolation_level")
        vars(connection).setdefault("isolation_level", self._pool.isolation_level)
        return self._pooled.driver

    def create_cursor(self, name: str | None = None) -> object:
        self._cursors.add(cursor := self._create_cursor(name))
        return cursor

    def __call__(
        self, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Any
    ) -> Any:
        result, connection = super().__call__(execute, sql, params, many, context), self._connection
        if isinstance(sql, bytes):
            sql = sql.decode(errors="replace")
        elif not isinstance(sql, str):  # psycopg's composed statements
            sql = sql.as_string(connection.connection) if hasattr(sql, "as_string") else str(sql)
        may_roll_back = connection.vendor == "postgresql" and not connection.autocommit
        self._session.note(sql, params, may_roll_back=may_roll_back)
        return result

    def after_call(self, *, is_last: bool = False) -> None:
        """Return the connection, unless the job's next call needs the same one."""
        connection = self._connection
        if not self._is_lent or (_has_transaction(connection) and not is_last):
            return
        self._forget_closed_session()
        is_broken = connection.connection is None or (
            connection.errors_occurred and not connection.is_usable()
        )
        if is_broken and connection.errors_occurred:
            self._pool.suspect_idle()
        connection.errors_occurred = False
        has_cursor = not all(getattr(each, "closed", False) for each in self._cursors)
        is_needed = has_cursor or self._session.is_bound
        if is_needed and not is_broken and not is_last:
            return
        pooled = None if is_broken or is_needed or _has_transaction(connection) else self._pooled
        if pooled is not None:
            pooled.settings, connection.connection = list(self._session.settings), None
        try:
            connection.close()  # without a driver, this still resets what a subclass has cached
        finally:
            self._release(pooled)

    def end(self) -> None:
        """The job's thread ends."""
        self.after_call(is_last=True)
        if self._session.settings:
            self._pool.discard(self._session.settings)

    def _forget_closed_session(self) -> None:
        """The settings outlast a lost connection, but not one that the application has closed."""
        if self._connection.connection is None and not self._connection.errors_occurred:
            self._session.settings = []

    def _release(self, pooled: Pooled | None) -> None:
        self._is_lent, self._pooled = False, None
        self._session.end_session()
        self._cursors.clear()
        if not self._has_own_pool:
            self._pool.release(self, pooled)


def _is_timed_out() -> bool:
    context = active_context.get()
    remaining = None if context is None else context.remaining()
    return remaining is not None and remaining <= 0


def _in_order(first: Callable[[], object], second: Callable[[], object]) -> None:
    first()
    second()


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
    """The `taskmq.jobs.job_threads.ThreadResources` of a process. SQLite needs no bound."""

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
        for loan in self._thread.loans or ():
            _logging_errors(loan.after_call)
        return any(map(_has_transaction, used_connections()))

    def close(self) -> None:
        for loan in self._thread.loans or ():
            _logging_errors(loan.end)
        self._thread.loans = None
        for connection in used_connections():
            _logging_errors(connection.close)
        for pool in list(self._pools.values()):
            pool.after_job()

    def close_idle(self) -> None:
        """The worker stops."""
        for pool in list(self._pools.values()):
            pool.close()

    def waiting_caller(self) -> Executor | None:
        return waiting_caller()


def _logging_errors(close: Callable[[], None]) -> None:
    try:
        close()
    except Exception as error:  # the job's own call has succeeded
        logger.warning("cannot close a database connection: %s", error)
