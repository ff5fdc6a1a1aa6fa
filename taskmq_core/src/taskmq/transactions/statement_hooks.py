"""Report the statements of the database drivers that are written in Python.

These drivers have no listeners, so their methods are wrapped, as tracing libraries do it. That
happens only in a process that has run a step, and changes nothing that is sent to the database.
"""

from __future__ import annotations

import functools
import inspect
import sys
import threading
from collections.abc import Callable, Generator
from operator import attrgetter
from typing import Any, NamedTuple

from taskmq.base.imports import Library

from .drivers import library_of
from .reported import Statement

__all__ = ["install_hooks", "without_proxy"]

PSYCOPG = Library("psycopg", "psycopg==3.3.11")
ASYNCPG = Library("asyncpg", "asyncpg==0.32.0")
AIOSQLITE = Library("aiosqlite", "aiosqlite==0.22.1")


class Hook(NamedTuple):
    owner: str
    """The class, as an attribute of its package."""
    methods: tuple[str, ...]
    text: Callable[..., object] = lambda *_, **__: ""
    """Gets the method's arguments."""
    connection: Callable[[Any], object] = lambda connection: connection
    private_in: Library | None = None
    is_bulk: bool = False
    """Whether the method writes the rows of an iterable, which may be a resumable loop."""


def _first(*args: object, **kwargs: object) -> object:
    return args[0] if args else kwargs.get("query", kwargs.get("sql"))


def _aiosqlite_text(function: Callable[..., object], *args: object, **_: object) -> object:
    name = getattr(function, "__name__", "")
    return name if name in ("commit", "rollback") else _first(*args)


def _of_prepared(statement: object) -> object:
    return ASYNCPG.get(statement, "_connection")


def without_proxy(value: object) -> object:
    """The connection behind a proxy of asyncpg's pool or of a tracing library."""
    if type(value).__name__ == "PoolConnectionProxy":
        return ASYNCPG.get(value, "_con")
    is_proxy = library_of(value) is not None and value.__class__ is not type(value)
    return getattr(value, "__wrapped__", value) if is_proxy else value


def _end_of_copy(exc: BaseException | None) -> str:
    return "" if exc is None else "ROLLBACK"


def _mysql(owner: str) -> list[Hook]:
    return [
        Hook(owner, ("query",), _first),
        Hook(owner, ("begin",), lambda: "BEGIN"),
        Hook(owner, ("commit",), lambda: "COMMIT"),
        Hook(owner, ("rollback",), lambda: "ROLLBACK"),
    ]


_FETCHES = ("fetch", "fetchmany", "fetchrow", "fetchval")
_PREPARED = "prepared_stmt.PreparedStatement"
_of_cursor = attrgetter("connection")
_uninstalled = {
    "psycopg": [
        Hook("Cursor", ("execute",), _first, _of_cursor),
        Hook("AsyncCursor", ("execute",), _first, _of_cursor),
        Hook("Cursor", ("executemany",), connection=_of_cursor, is_bulk=True),
        Hook("AsyncCursor", ("executemany",), connection=_of_cursor, is_bulk=True),
        Hook("Copy", ("finish",), _end_of_copy, _of_cursor, is_bulk=True),
        Hook("AsyncCopy", ("finish",), _end_of_copy, _of_cursor, is_bulk=True),
        Hook("Copy", ("write", "write_row"), connection=_of_cursor),
        Hook("AsyncCopy", ("write", "write_row"), connection=_of_cursor),
        # All other statements of a cursor; and commit(), rollback() and transaction().
        Hook("cursor.BaseCursor", ("_start_query",), connection=_of_cursor, private_in=PSYCOPG),
        Hook("BaseConnection", ("_exec_command",), _first, private_in=PSYCOPG),
    ],
    "asyncpg": [
        Hook("Connection", ("execute", *_FETCHES), _first),
        Hook("Connection", ("executemany", "copy_to_table", "copy_records_to_table"), is_bulk=True),
        Hook(_PREPARED, _FETCHES, connection=_of_prepared),
        Hook(_PREPARED, ("executemany",), connection=_of_prepared, is_bulk=True),
    ],
    "aiosqlite": [Hook("Connection", ("_execute",), _aiosqlite_text, private_in=AIOSQLITE)],
    "pymysql": _mysql("connections.Connection"),
    "aiomysql": _mysql("Connection"),
    "MySQLdb.connections": _mysql("Connection"),
}
_installing = threading.Lock()


def install_hooks() -> None:
    """Wrap the drivers that the program has imported so far. Raises `ConfigError` if one lacks a
    private method, because its writes could then be lost."""
    if sys.modules.keys().isdisjoint(tuple(_uninstalled)):
        return
    with _installing:
        for name in [each for each in _uninstalled if sys.modules.get(each)]:
            __import__(name)  # waits for a thread that is still importing it
            for hook in _uninstalled[name]:
                _install(hook, attrgetter(hook.owner)(sys.modules[name]))
            del _uninstalled[name]


def _install(hook: Hook, owner: type) -> None:
    for name in hook.methods:
        if hook.private_in is not None:
            setattr(owner, name, _wrapped(hook, hook.private_in.get(owner, name)))
        elif hasattr(owner, name):  # older releases lack a few, such as fetchmany
            setattr(owner, name, _wrapped(hook, getattr(owner, name)))


def _wrapped(hook: Hook, method: Callable[..., Any]) -> Callable[..., Any]:
    def begin(owner: object, args: Any, kwargs: Any) -> Statement | None:
        return Statement.of(
            hook.connection(owner), lambda: hook.text(*args, **kwargs), is_bulk=hook.is_bulk
        )

    def plain(owner: object, /, *args: Any, **kwargs: Any) -> Any:
        if (statement := begin(owner, args, kwargs)) is None:
            return method(owner, *args, **kwargs)
        with statement.running(), statement.hiding_inner_calls():
            statement.read_baseline()
            return method(owner, *args, **kwargs)

    async def coroutine(owner: object, /, *args: Any, **kwargs: Any) -> Any:
        if (statement := begin(owner, args, kwargs)) is None:
            return await method(owner, *args, **kwargs)
        with statement.running(), statement.hiding_inner_calls():
            await statement.aread_baseline()
            statement.reply = await method(owner, *args, **kwargs)
            return statement.reply

    def generator(owner: object, /, *args: Any, **kwargs: Any) -> Generator[Any, Any, Any]:
        """psycopg runs these with the connection's lock held, so no query can go first."""
        if (statement := begin(owner, args, kwargs)) is None:
            return (yield from method(owner, *args, **kwargs))
        with statement.running():
            return (yield from method(owner, *args, **kwargs))

    if inspect.iscoroutinefunction(inspect.unwrap(method)):  # asyncpg has plain wrappers
        return functools.wraps(method)(coroutine)
    return functools.wraps(method)(generator if inspect.isgeneratorfunction(method) else plain)
