"""Submit on an async database connection without blocking the event loop.

The stores are synchronous. A submit runs in a thread and gets a `BridgedConnection`, which hands
each statement to the event loop that owns the real connection.
"""

from __future__ import annotations

import contextlib
import contextvars
import threading
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, TypeVar

from .async_drivers import AsyncDriver, Reply

if TYPE_CHECKING:
    import asyncio
    from concurrent.futures import Future

__all__ = ["BridgedConnection"]

R = TypeVar("R")


class _Cursor:
    def __init__(self, reply: Reply) -> None:
        self._rows = iter(reply.rows)
        self.rowcount = reply.rowcount

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        return self._rows

    def fetchone(self) -> tuple[Any, ...] | None:
        return next(self._rows, None)

    def fetchall(self) -> list[tuple[Any, ...]]:
        return list(self._rows)


class BridgedConnection:
    """A blocking wrapper of an async connection, for one submit. ``driver`` is the psycopg, asyncpg
    or aiosqlite connection, whose attributes can be read from the thread."""

    def __init__(self, driver: AsyncDriver) -> None:
        import asyncio  # imported lazily: sync programs do not need it

        self.driver = driver.connection
        self.library = driver.library
        self._run = driver.run
        self._loop = asyncio.get_running_loop()
        self._statement: asyncio.Task[None] | None = None
        self._is_closed = False

    def execute(self, statement: str, values: Any = ()) -> _Cursor:
        """Run a statement. Raises the driver's errors."""
        return self._call(statement, values, many=False)

    def executemany(self, statement: str, values: Iterable[Any]) -> _Cursor:
        rows = list(values)
        return self._call(statement, rows, many=True) if rows else _Cursor(Reply([], 0))

    async def serve(self, submit: Callable[[], R]) -> R:
        """Run ``submit`` in a thread, and its statements on this loop."""
        import asyncio

        outcome = asyncio.wrap_future(_in_new_thread(submit))
        try:
            return await asyncio.shield(outcome)
        except asyncio.CancelledError:
            if self.library == "aiosqlite" and self._statement is not None:
                await asyncio.wait([outcome])  # a job is several statements: write all or none
            raise
        finally:
            self._is_closed = True
            outcome.cancel()
            if self._statement is not None and self._statement.cancel():
                await asyncio.wait([self._statement])

    def _call(self, statement: str, values: Any, *, many: bool) -> _Cursor:
        from concurrent.futures import Future

        reply: Future[Reply] = Future()

        async def run() -> None:
            try:
                reply.set_result(await self._run(statement, values, many))
            except Exception as error:
                reply.set_exception(error)

        def start() -> None:
            if self._is_closed:
                reply.cancel()
                return
            self._statement = self._loop.create_task(run())
            self._statement.add_done_callback(lambda _: reply.cancel())

        self._loop.call_soon_threadsafe(start)
        return _Cursor(reply.result())


def _in_new_thread(function: Callable[[], R]) -> Future[R]:
    """A shared pool could fill up with submits that wait for a lock in the database, and leave no
    thread for the transaction that holds it."""
    from concurrent.futures import Future, InvalidStateError

    future: Future[R] = Future()

    def run() -> None:
        with contextlib.suppress(InvalidStateError):  # the caller was cancelled
            try:
                result = function()
            except BaseException as error:
                future.set_exception(error)
            else:
                future.set_result(result)

    context = contextvars.copy_context()
    threading.Thread(target=context.run, args=[run], name="taskmq-submit", daemon=True).start()
    return future
