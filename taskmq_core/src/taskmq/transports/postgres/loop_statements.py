"""Run a statement on an event loop, with a connection that is borrowed from the pool.

It uses libpq's asynchronous commands through ``psycopg.pq``. A loop therefore has no connection of
its own, and ``?connections=`` still bounds a process.
"""

from __future__ import annotations

import asyncio
import functools
import time
import zlib
from collections.abc import Callable, Sequence
from typing import TypeVar

import psycopg
from psycopg import pq
from psycopg.adapt import PyFormat, Transformer
from psycopg.errors import error_from_result
from psycopg.pq.abc import PGconn, PGresult

from taskmq.base.deadlines import within
from taskmq.errors import TransportUnavailable
from taskmq.transport.to_thread import in_thread

from .connection import NO_ANSWER, Connection, Rows
from .database import Database
from .errors import is_outcome_unknown, translate
from .lock_waits import LOCK_NOT_AVAILABLE

__all__ = ["LoopStatements"]

R = TypeVar("R")

UNKNOWN_STATEMENT = "26000"
"""psycopg deallocates all prepared statements after a rollback."""


class LoopStatements:
    """For one event loop, and one statement at a time."""

    def __init__(self, database: Database) -> None:
        self.timeout = database.options.timeout
        self._database = database
        self._loop = asyncio.get_running_loop()
        self._ready: asyncio.Future[None] | None = None
        self._can_watch = False

    async def call(self, query: str, values: Sequence[object]) -> Rows | None:
        """The rows, or ``None`` if nothing has changed and `Database.call` has to take over.

        Raises `TransportUnavailable`.
        """
        database, pool, began = self._database, self._database.pool, time.monotonic()
        if (connection := pool.lend()) is None:
            return None
        try:
            rows = await self._execute(connection, database.named(query), values)
        except BaseException as error:
            database.release(pool, connection, error)
            if not isinstance(error, psycopg.Error):
                raise
            if error.sqlstate == LOCK_NOT_AVAILABLE:
                waited = time.monotonic() - began
                raise await in_thread(database.lock_timeout, error, waited, "") from error
            if is_outcome_unknown(error):
                raise translate(error, database.options) from error
            return None
        database.release(pool, connection, None)
        return rows

    async def call_in_thread(self, call: Callable[[], R]) -> R | None:
        """Make a blocking call for several callers. ``None`` after an error that may concern only
        one of them."""

        def run() -> R:
            with within(self.timeout):
                return call()

        try:
            return await in_thread(run)
        except TransportUnavailable:
            raise
        except Exception:
            return None

    async def _execute(
        self, connection: Connection, query: str, values: Sequence[object]
    ) -> Rows | None:
        pgconn, adapter = connection.pgconn, Transformer(connection)
        name, statement = _numbered(query)
        wanted = [PyFormat.BINARY if type(each) is bytes else PyFormat.TEXT for each in values]
        try:
            data = adapter.dump_sequence(values, wanted)
            if not self._can_watch:
                self._loop.add_reader(pgconn.socket, self._wake)
                self._can_watch = self._loop.remove_reader(pgconn.socket)
        except (psycopg.Error, ValueError, NotImplementedError):  # the last on Windows
            return None
        self._database.round_trips += 1
        try:
            if connection.prepare_threshold is None:
                pgconn.send_query_params(statement, data, None, adapter.formats, pq.Format.BINARY)
            else:
                if name not in connection.prepared_on_loop:
                    pgconn.send_prepare(name, statement)
                    await self._result(pgconn)
                    connection.prepared_on_loop.add(name)
                pgconn.send_query_prepared(name, data, adapter.formats, pq.Format.BINARY)
            result = await self._result(pgconn)
        except psycopg.Error as error:
            if error.sqlstate == UNKNOWN_STATEMENT:
                connection.prepared_on_loop.discard(name)
            raise
        adapter.set_pgresult(result)
        return adapter.load_rows(0, result.ntuples, tuple)

    async def _result(self, pgconn: PGconn) -> PGresult:
        """Finish sending, and read up to the end: a commit can fail after the rows have come."""
        while pgconn.flush():
            await self._wait(pgconn, is_sending=True)
        results: list[PGresult] = []
        while True:
            while pgconn.is_busy():
                await self._wait(pgconn, is_sending=False)
            if (result := pgconn.get_result()) is None:
                break
            results.append(result)
        for result in results:
            if result.status == pq.ExecStatus.FATAL_ERROR:
                raise error_from_result(result)
        return results[0]

    async def _wait(self, pgconn: PGconn, *, is_sending: bool) -> None:
        """libpq closes a broken socket itself, and a closed one cannot be taken out of the loop's
        selector. So the socket is watched only between libpq's calls."""
        loop, socket = self._loop, pgconn.socket
        self._ready = loop.create_future()
        try:
            loop.add_reader(socket, self._wake)
            if is_sending:
                loop.add_writer(socket, self._wake)
            await self._ready
        finally:
            loop.remove_reader(socket)
            if is_sending:
                loop.remove_writer(socket)
        pgconn.consume_input()

    def _wake(self) -> None:
        if self._ready is not None and not self._ready.done():
            self._ready.set_result(None)

    def time_out(self) -> None:
        if self._ready is not None and not self._ready.done():
            message = f"{NO_ANSWER} within {self.timeout:.3g} seconds"
            self._ready.set_exception(psycopg.OperationalError(message))

    async def close(self) -> None:
        """The pool owns the connections."""


@functools.cache
def _numbered(query: str) -> tuple[bytes, bytes]:
    """A name for the statement, and its text with libpq's placeholders."""
    first, *rest = query.split("%s")
    text = (first + "".join(f"${number}{part}" for number, part in enumerate(rest, 1))).encode()
    return b"taskmq_%x" % zlib.crc32(text), text
