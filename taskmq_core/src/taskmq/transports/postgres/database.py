"""A connection pool for one database. Connections open on demand and are closed when broken.

A call is one statement in autocommit mode: one round trip, one transaction. Behind a pooler, no
state is left in a session. A pool with background threads would hide connection errors and keep
callers waiting; see ADR 6.
"""

from __future__ import annotations

import contextlib
import logging
import queue
import random
import threading
import time
import weakref
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Literal, TypeVar

import psycopg
from psycopg.pq import TransactionStatus

from taskmq.errors import SchemaMismatch, TransportUnavailable
from taskmq.support.deadlines import left

from . import fork, schema
from .connection import Connection, Rows, Values, connect
from .errors import NEEDS_EXCLUSIVE_LOCK, breaks_connection, is_conflict, translate
from .options import Options

__all__ = ["Database", "Rows"]

R = TypeVar("R")

logger = logging.getLogger("taskmq.postgres")

POOLER_FOUND = (
    "%s is behind a connection pooler, so pooler=transaction applies and idle workers poll. If it "
    "pools whole sessions, add pooler=none to the URL for immediate wake-ups"
)
OLDER_SCHEMA = (
    "%s: schema %r has version %d, and lacks the fixes of version %d; run: taskmq migrate-schema"
)
HAS_UNIQUE_AND_STEPS = """
SELECT version, EXISTS (
    SELECT 1 FROM pg_proc JOIN pg_namespace AS n ON n.oid = pronamespace
    WHERE nspname = 'taskmq' AND proname = 'enqueue_linked' AND strpos(prosrc, 'store_batch') > 0
) FROM taskmq.meta
"""
"""Of the releases with schema version 1, only the one with both features calls ``store_batch``."""
ATTEMPTS = 8
"""Attempts for a transaction that fails with a conflict."""
PAUSE = 0.005
IN_TRANSACTION = (TransactionStatus.INTRANS, TransactionStatus.INERROR)
SECONDS_TO_CANCEL = 1.0
CREATE_SCHEMA_TIMEOUT = 60.0
"""The timeout for creating a missing schema, regardless of the caller's deadline."""


def _configure_session(connection: Connection, options: Options) -> None:
    """Our functions take a lock and then read, so each statement must see the latest commits.

    A statement that is prepared while a table is empty must not keep a sequential scan.
    """
    connection.call_timeout = left(options.timeout)
    if not options.pooler:
        connection.execute(
            "SET default_transaction_isolation = 'read committed';"
            " SET enable_seqscan = off; SET jit = off"
        )
        return
    # Behind a pooler a setting would stay in a session that others get.
    default = connection.execute("SHOW default_transaction_isolation").fetchall()
    connection.needs_begin = default != [("read committed",)]


class Database:
    """The connections of this process to one store. Safe for threads and forks."""

    def __init__(self, options: Options) -> None:
        self.options = options
        self.round_trips = 0
        """How many statements were sent so far."""
        self.identity: tuple[object, ...] = ()
        """The database's name and its server's start time, once `caller` has read them."""
        self.checked_callers: weakref.WeakSet[object] = weakref.WeakSet()
        """Callers' connections that are known to lead to this database."""
        self._closed = False
        self._version = 0
        self._named: dict[str, str] = {}
        self._begin()
        fork.watch(self)

    def _begin(self) -> None:
        self._idle: list[Connection] = []
        self._finalizer = weakref.finalize(self, _close_all, self._idle)
        # One permit per connection. A semaphore would cost ten Python calls.
        self._free: queue.SimpleQueue[None] = queue.SimpleQueue()
        for _ in range(self.options.connections):
            self._free.put(None)
        self._checking = threading.Lock()
        self._checked = False
        self.pids: set[int] = set()
        """The backend process ids of our sessions."""

    def named(self, statement: str) -> str:
        """Rewrite a statement from the schema ``taskmq`` to the configured one."""
        if statement not in self._named:
            self._named[statement] = schema.for_schema(statement, self.options.schema)
        return self._named[statement]

    def call(self, query: str, values: Values = (), *, call_timeout: float | None = None) -> Rows:
        """Run one statement and return its rows. Transaction conflicts are retried.

        Raises a `taskmq.errors.TransportError`. Then nothing has changed, unless the connection was
        lost, which leaves the outcome unknown.
        """
        statement = self.named(query)
        timeout = self.options.timeout if call_timeout is None else call_timeout
        for attempt in range(1, ATTEMPTS + 1):
            try:
                return self._with_connection(_execute, statement, values, timeout)
            except psycopg.Error as error:
                if not is_conflict(error) or attempt == ATTEMPTS:
                    raise translate(error, self.options) from error
            time.sleep(random.random() * PAUSE * attempt)
        raise AssertionError("unreachable")

    def call_with_lock(
        self, query: str, values: Callable[[bool], Sequence[object]], **how: float
    ) -> Rows:
        """Call a function under the shared lock, and again under the exclusive lock if it asks.

        ``values(exclusive)`` returns the parameters.
        """
        try:
            return self.call(query, values(False), **how)
        except TransportUnavailable:
            raise
        except Exception as error:
            cause = error.__cause__
            if isinstance(cause, psycopg.Error) and cause.sqlstate == NEEDS_EXCLUSIVE_LOCK:
                return self.call(query, values(True), **how)
            raise

    def prepare(self) -> None:
        """Check or create the schema. Raises a `taskmq.errors.TransportError`."""
        if self._checked:
            return
        try:
            self._with_connection(lambda connection: None)
        except psycopg.Error as error:
            raise translate(error, self.options) from error

    def require(self, feature: Literal["unique jobs", "steps"]) -> None:
        """Raise `SchemaMismatch` if the stored functions would ignore or mishandle a feature.

        Releases with different functions share schema version 1, and their ``migrate-schema`` can
        replace them at any time. Such a schema is therefore checked before each use.
        """
        self.prepare()
        if self._version > 1:
            return
        ((self._version, is_supported),) = self.call(HAS_UNIQUE_AND_STEPS)
        if self._version == 1 and not is_supported:
            raise SchemaMismatch(
                f"{self.options.where}: schema {self.options.schema!r} has the functions of an "
                f"older taskmq, which do not support {feature}; run: taskmq migrate-schema"
            )

    def close(self) -> None:
        """Close the connections. Closing twice is allowed."""
        self._closed = True
        self._finalizer()

    def _with_connection(self, work: Callable[..., R], *values: object) -> R:
        free = self._free
        try:
            free.get(timeout=left(self.options.timeout))
        except queue.Empty:
            raise TransportUnavailable(
                f"{self.options.where}: all {self.options.connections} connections were in use for "
                f"{self.options.timeout:g} s; allow more with ?connections="
            ) from None
        try:
            connection = self._take()
            try:
                self.round_trips += 1
                result = work(connection, *values)
            except BaseException as error:
                if breaks_connection(error):
                    self._discard(connection)
                    if isinstance(error, psycopg.OperationalError):
                        self._discard_idle()  # they may be half-open too: each would cost a timeout
                else:
                    self._give_back(connection)
                raise
            self._give_back(connection)
            return result
        finally:
            free.put(None)

    def _take(self) -> Connection:
        if self._closed:
            raise TransportUnavailable(f"this transport on {self.options.where} is closed")
        while self._idle:
            try:
                connection = self._idle.pop()
            except IndexError:  # another thread has the last one
                break
            if not connection.has_input():
                return connection
            self._discard(connection)
        connection = connect(self.options)
        try:
            self.detect_pooler(connection)
            _configure_session(connection, self.options)
            self._check(connection)
        except BaseException:
            connection.close()
            raise
        self.pids.add(connection.info.backend_pid)
        return connection

    def detect_pooler(self, connection: Connection) -> None:
        """Switch to ``pooler=transaction`` if a new connection leads to a pooler.

        A pooler invents the process id that it sends at login. Its mode cannot be read, and what
        is safe in transaction mode is safe in the others.
        """
        if self.options.detects_pooler:
            connection.call_timeout = left(self.options.timeout)
            found = connection.execute("SELECT pg_backend_pid()").fetchall()
            if found != [(connection.info.backend_pid,)]:
                self.options = replace(self.options, pooler=True, detects_pooler=False)
                logger.info(POOLER_FOUND, self.options.where)
        if self.options.pooler:
            connection.prepare_threshold = None

    def _check(self, connection: Connection) -> None:
        with self._checking:
            if self._checked:
                return
            connection.call_timeout = left(self.options.timeout)
            try:
                self._version = schema.check(connection, replace(self.options, create=False))
            except SchemaMismatch:
                connection.call_timeout = max(CREATE_SCHEMA_TIMEOUT, self.options.timeout)
                self._version = schema.check(connection, self.options)
            if self._version < schema.VERSION:
                where, name = self.options.where, self.options.schema
                logger.warning(OLDER_SCHEMA, where, name, self._version, schema.VERSION)
            self._checked = True

    def _give_back(self, connection: Connection) -> None:
        if self._closed or connection.closed:
            self._discard(connection)
        else:
            self._idle.append(connection)

    def _discard_idle(self) -> None:
        with contextlib.suppress(IndexError):
            while True:
                self._discard(self._idle.pop())

    def _discard(self, connection: Connection) -> None:
        with contextlib.suppress(psycopg.Error):
            self.pids.discard(connection.info.backend_pid)
            if connection.info.transaction_status == TransactionStatus.ACTIVE:
                # The abandoned statement may hold locks. Cancel it in a thread, since the caller
                # has already timed out.
                threading.Thread(
                    target=_cancel, args=(connection,), name="taskmq-cancel", daemon=True
                ).start()
                return
        connection.close()

    # -- fork.ForkAware ----------------------------------------------------------------------

    def after_fork_in_child(self) -> None:
        self._finalizer.detach()  # closing them here would end the parent's sessions
        _abandoned.append(self._idle)
        self._begin()


_abandoned: list[list[Connection]] = []
"""The connections that a forked child inherited. They are never used or closed."""


def _cancel(connection: Connection) -> None:
    with contextlib.suppress(psycopg.Error):
        connection.cancel_safe(timeout=SECONDS_TO_CANCEL)
    connection.close()


def _close_all(idle: list[Connection]) -> None:
    while idle:
        idle.pop().close()


def _execute(connection: Connection, query: str, values: Values, timeout: float) -> Rows:
    if not connection.needs_begin:
        return connection.run(query, values, left(timeout))
    connection.call_timeout = left(timeout)
    connection.execute("BEGIN ISOLATION LEVEL READ COMMITTED")
    try:
        return connection.run(query, values, left(timeout))
    finally:
        if connection.info.transaction_status in IN_TRANSACTION:
            connection.call_timeout = left(timeout)
            connection.execute("COMMIT")  # rolls back if the transaction failed
