"""Django's connections in the threads that serve coroutines: find what a job has left open."""

from __future__ import annotations

import logging
import re
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Executor
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from asgiref.sync import AsyncToSync
from django.db import connections, reset_queries

from taskmq.support.thread_resources import Pin, ThreadResources
from taskmq.transactions.dbapi import is_in_transaction

__all__ = ["ThreadConnections"]

logger = logging.getLogger("taskmq.django")

SETS_SESSION_STATE = re.compile(
    r"\s*(SET\s+(?!LOCAL\b|TRANSACTION\b|CONSTRAINTS\b)|CREATE\s+TEMP|LISTEN\b|PREPARE\b|DECLARE\b"
    r"|SELECT\s+set_config\s*\(.*,\s*false\s*\))",
    re.IGNORECASE,
)
TAKES_LOCK = re.compile(r"\b(pg_(try_)?advisory_lock(_shared)?|get_lock)\s*\(", re.IGNORECASE)
RELEASES_LOCK = re.compile(r"\b(pg_advisory_unlock(_shared)?|release_lock)\s*\(", re.IGNORECASE)


@dataclass(eq=False)
class _Session:
    """An execute wrapper that records what the statements on one connection leave behind."""

    connection: object
    new_cursors: WeakSet[Any] = field(default_factory=WeakSet)
    cursors: WeakKeyDictionary[Any, object] = field(default_factory=WeakKeyDictionary)
    """The job of each cursor that has outlived its call."""
    locks: int = 0
    has_state: bool = False

    def __call__(
        self, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Any
    ) -> Any:
        result = execute(sql, params, many, context)
        # Statements that set up the next connection apply to every job.
        if context["connection"].connection is self.connection:
            self.new_cursors.add(context["cursor"])
            if isinstance(sql, str):
                self.has_state |= SETS_SESSION_STATE.match(sql) is not None
                self.locks += len(TAKES_LOCK.findall(sql)) - len(RELEASES_LOCK.findall(sql))
        return result

    def jobs_with_cursors(self) -> list[object]:
        return [job for cursor, job in self.cursors.items() if not getattr(cursor, "closed", False)]


class ThreadConnections(ThreadResources, threading.local):
    """Connect `on_connect` to ``connection_created``. Database errors are logged, not raised."""

    def __init__(self) -> None:
        self._is_managed = False

    def on_connect(self, connection: Any, **_: object) -> None:
        if self._is_managed:
            # First in the list, because `connection.execute_wrapper()` removes the last.
            others = [each for each in connection.execute_wrappers if type(each) is not _Session]
            connection.execute_wrappers[:] = [_Session(connection.connection), *others]

    def renew(self) -> None:
        self._is_managed = True
        for connection in connections.all(initialized_only=True):
            with _discarding_on_error(connection):
                if _pin_of(connection) is Pin.NONE:
                    connection.close_if_unusable_or_obsolete()
        reset_queries()

    def after_call(self, job: object) -> Pin:
        pin = Pin.NONE
        for connection in connections.all(initialized_only=True):
            if (session := _session_of(connection)) is not None:
                session.cursors.update(dict.fromkeys(session.new_cursors, job))
                session.new_cursors.clear()
            with _discarding_on_error(connection):
                _close_if_broken_or_pooled(connection)
                pin = max(pin, _pin_of(connection, job))
        return pin

    def release(self, job: object) -> None:
        for connection in connections.all(initialized_only=True):
            if _pin_of(connection) > Pin.CURSOR:
                _discard(connection)
            elif (session := _session_of(connection)) is not None:
                others = {key: each for key, each in session.cursors.items() if each is not job}
                session.cursors = WeakKeyDictionary(others)
        self.renew()

    def close(self) -> None:
        for connection in connections.all(initialized_only=True):
            _discard(connection)

    def waiting_caller(self) -> Executor | None:
        executor: Executor | None = getattr(AsyncToSync.executors, "current", None)
        return executor


def _session_of(connection: Any) -> _Session | None:
    sessions = (each for each in connection.execute_wrappers if isinstance(each, _Session))
    return next((each for each in sessions if each.connection is connection.connection), None)


def _pin_of(connection: Any, job: object = None) -> Pin:
    """What is open on a connection. With ``job``, the cursors of other jobs do not count."""
    if _is_in_transaction(connection):
        return Pin.TRANSACTION
    if (session := _session_of(connection)) is None:
        return Pin.NONE
    if session.has_state or session.locks > 0:
        return Pin.SESSION
    has_cursor = any(job in (None, each) for each in session.jobs_with_cursors())
    return Pin.CURSOR if has_cursor else Pin.NONE


def _is_in_transaction(connection: Any) -> bool:
    driver = connection.connection
    if connection.in_atomic_block or driver is None:
        return bool(connection.in_atomic_block)
    return not connection.autocommit or bool(is_in_transaction(driver))  # also after a plain BEGIN


def _close_if_broken_or_pooled(connection: Any) -> None:
    if connection.connection is None or _is_in_transaction(connection):
        return
    if connection.errors_occurred:
        connection.errors_occurred = not connection.is_usable()
    is_pooled = connection.settings_dict.get("OPTIONS", {}).get("pool")
    if connection.errors_occurred or (is_pooled and _pin_of(connection) is Pin.NONE):
        connection.close()


def _discard(connection: Any) -> None:
    """Close a connection, which rolls back. Django cannot reuse one closed inside ``atomic()``."""
    del connections[connection.alias]
    try:
        connection.close()
    except Exception as error:
        logger.warning("cannot close the connection to database %r: %s", connection.alias, error)


@contextmanager
def _discarding_on_error(connection: Any) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        logger.warning("discarding the connection to database %r: %s", connection.alias, error)
        _discard(connection)
