"""Django's ``atomic()`` blocks."""

from __future__ import annotations

import inspect
import weakref
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from types import MethodType
from typing import Any

from asgiref.sync import SyncToAsync, sync_to_async
from django.db.backends.signals import connection_created
from django.db.transaction import Atomic

from taskmq.errors import StepError

from .base import (
    Answer,
    AtomicFunction,
    CommitState,
    PendingCommit,
    Transaction,
    current_caller,
    running_step,
)
from .django_connections import used_connections
from .django_tests import is_in_test_case, on_commit, own_blocks
from .drivers import is_in_transaction, is_sqlite
from .mysql import MYSQL, ask_mysql
from .probes import ask_postgres, is_setting, is_uncounted_write

__all__ = [
    "SettingsWatch",
    "after_commit",
    "atomic_blocks",
    "in_last_transaction",
    "managed_drivers",
    "manual_connections",
    "open_transactions",
    "split_atomic",
    "track_settings",
]


def open_transactions() -> list[Any]:
    """This thread's connections that are inside ``atomic()``.

    The blocks that ``django.test.TestCase`` opens around a test never commit, and do not count.
    """
    return [each for each in used_connections() if own_blocks(each)]


def after_commit(transactions: Sequence[Any], callback: Callable[[], object]) -> None:
    """Call ``callback`` once all of ``transactions`` have committed; at once if there are none."""
    pending = len(transactions)
    if not pending:
        callback()

    def committed() -> None:
        nonlocal pending
        pending -= 1
        if not pending:
            callback()

    for connection in transactions:
        on_commit(connection, committed)


def in_last_transaction(transactions: Sequence[Any], write: Callable[[Any], object]) -> None:
    """Call ``write`` with the connection that commits last, as soon as the others have committed.
    It is not called if any of them has rolled back this point."""

    def committed() -> None:
        left = [each for each in transactions if commits[each].state is not CommitState.COMMITTED]
        is_last = len(left) == 1 and commits[left[0]].state is CommitState.OPEN
        if is_last and not left[0].needs_rollback:
            write(left[0])

    commits = {each: _Commit(each, committed) for each in transactions}


def atomic_blocks() -> list[Transaction]:
    """This thread's transactions that end with an ``atomic()`` block."""
    return [_Atomic.of(each) for each in open_transactions() if each.commit_on_exit]


def managed_drivers() -> list[object]:
    """The driver's connections whose transactions end with a block of this thread or its test."""
    return [each.connection for each in used_connections() if not _is_manual(each)]


def manual_connections() -> list[object]:
    """The driver's connections on which this thread has switched autocommit off. Raises
    `StepError` for a driver that does not show its transactions."""
    found = [each for each in used_connections() if _is_manual(each)]
    for each in found:
        if each.connection is not None and is_in_transaction(each.connection) is None:
            raise StepError(
                f"the database {each.alias!r} has autocommit off, and its driver does not report "
                "transactions, so a rollback would lose the writes of recorded steps. Turn "
                "autocommit on, and use transaction.atomic() around steps"
            )
    return [each.connection for each in found]


def _is_manual(connection: Any) -> bool:
    is_in_block = connection.in_atomic_block and connection.commit_on_exit
    return not connection.autocommit and not is_in_block


def split_atomic(function: Callable[..., Any]) -> AtomicFunction | None:
    """The parts of a function whose outermost decorator is ``transaction.atomic``."""
    if isinstance(function, SyncToAsync) and (inner := split_atomic(function.func)):
        return inner._replace(to_async=sync_to_async)
    if isinstance(function, partial) and (inner := split_atomic(function.func)):
        return inner._replace(plain=partial(inner.plain, *function.args, **function.keywords))
    if isinstance(function, MethodType) and (inner := split_atomic(function.__func__)):
        return inner._replace(plain=MethodType(inner.plain, function.__self__))
    if not inspect.isfunction(function) or "__wrapped__" not in vars(function):
        return None
    if function.__code__ is not _DECORATED.__code__:
        return None
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # an empty cell
            if type(cell.cell_contents) is Atomic:
                return AtomicFunction(cell.cell_contents, vars(function)["__wrapped__"])
    return None


_DECORATED = Atomic(None, True, False)(print)
"""All functions that a block decorates have the code of this one."""


def track_settings() -> None:
    """Watch how PostgreSQL transactions begin. A job may begin one before its first step."""
    connection_created.connect(SettingsWatch.of)
    for connection in used_connections():
        SettingsWatch.of(connection)


class SettingsWatch:
    """An execute wrapper that notes whether a transaction has had only commands such as ``SET``."""

    has_only_settings = False

    @staticmethod
    def of(connection: Any, **_: object) -> SettingsWatch:
        known = (each for each in connection.execute_wrappers if isinstance(each, SettingsWatch))
        found = next(known, None) or SettingsWatch()
        if connection.vendor == "postgresql" and found not in connection.execute_wrappers:
            connection.execute_wrappers.insert(0, found)  # the others are removed from the end
        return found

    def __call__(
        self, execute: Callable[..., Any], sql: object, params: object, many: bool, context: Any
    ) -> Any:
        connection = context["connection"]
        if connection.vendor != "postgresql":
            return execute(sql, params, many, context)
        had_no_query = connection.in_atomic_block and (
            self.has_only_settings or not is_in_transaction(connection.connection)
        )
        self.has_only_settings = False
        result = execute(sql, params, many, context)
        self.has_only_settings = had_no_query and is_setting(context["cursor"], sql)
        return result


class _Commit(PendingCommit):
    """Watches an ``on_commit`` callback, which Django discards with any rollback that covers it."""

    def __init__(self, connection: Any, on_commit: Callable[[], None]) -> None:
        self.savepoints = list(connection.savepoint_ids)
        self.on_commit = on_commit
        self._connection = connection
        self._is_committed = False
        callback = self._committed  # a new object, which only Django keeps alive
        self._callback = weakref.ref(callback)
        connection.on_commit(callback)

    def _committed(self) -> None:
        self._is_committed = True
        self.on_commit()

    @property
    def outlasts_run(self) -> bool:
        return bool(self._connection.in_atomic_block)

    @property
    def state(self) -> CommitState:
        if self._is_committed:
            return CommitState.COMMITTED
        return CommitState.ROLLED_BACK if self._callback() is None else CommitState.OPEN


class _Atomic(Transaction):
    """Counts the writes of one connection. It stays among the connection's ``execute_wrappers``."""

    def __init__(self, connection: Any) -> None:
        super().__init__()
        self._connection = connection
        self.needs_query = connection.vendor in ("postgresql", *MYSQL)
        self._settings = SettingsWatch.of(connection)
        self._own_callbacks = 0
        self._commit: _Commit | None = None
        connection.make_cursor = partial(self._make_cursor, connection.make_cursor)
        connection.make_debug_cursor = partial(self._make_cursor, connection.make_debug_cursor)
        connection.execute_wrappers.insert(0, self)  # the others are removed from the end

    @classmethod
    def of(cls, connection: Any) -> _Atomic:
        known = (each for each in connection.execute_wrappers if isinstance(each, cls))
        found = next(known, None) or cls(connection)
        found.owner = current_caller()
        return found

    def _make_cursor(self, make: Callable[[object], object], driver_cursor: object) -> object:
        """Methods such as ``callproc`` pass no execute wrapper."""
        self._note_use()
        return make(driver_cursor)

    def _note_use(self) -> None:
        if self._connection.in_atomic_block:
            self.unconfirmed.add(running_step())
        else:
            self.unconfirmed.clear()

    def __call__(
        self, execute: Callable[..., Any], sql: object, params: object, many: bool, context: Any
    ) -> Any:
        self._note_use()
        result, driver = execute(sql, params, many, context), self._connection.connection
        if self._connection.in_atomic_block:
            self.writes += is_uncounted_write(driver, driver, context["cursor"], sql)
        return result

    @property
    def database(self) -> object:
        return self

    @property
    def connection(self) -> object | None:
        connection: object = self._connection
        is_usable = not is_in_test_case(connection) and not self._connection.needs_rollback
        return connection if is_usable else None

    @property
    def locked_file(self) -> str | None:
        is_sqlite = self._connection.vendor == "sqlite"
        return str(self._connection.settings_dict["NAME"]) if is_sqlite else None

    @property
    def has_only_settings(self) -> bool:
        return self._settings.has_only_settings

    def changes(self) -> object:
        """A callback for the commit is a write: a rollback discards it too."""
        return self.writes, len(self._connection.run_on_commit) - self._own_callbacks

    def probe(self) -> object:
        driver = self._connection.connection
        if self._connection.vendor in MYSQL:
            return ask_mysql(driver, driver)
        if self.needs_query:
            return ask_postgres(driver, driver)
        return (
            driver.total_changes
            if is_sqlite(driver) and is_in_transaction(driver)
            else Answer.UNKNOWN
        )

    def may_have_written(self) -> bool:
        connection = self._connection
        if connection.vendor != "postgresql":
            return True
        return bool(connection.run_on_commit) or self.probe() is not Answer.NOTHING

    def pending_commit(self, on_commit: Callable[[], None]) -> PendingCommit:
        known = self._commit
        if (
            known is None
            or known.state is not CommitState.OPEN
            or (known.savepoints, known.on_commit) != (self._connection.savepoint_ids, on_commit)
        ):
            known = self._commit = _Commit(self._connection, on_commit)
            self._own_callbacks += 1
        return known
