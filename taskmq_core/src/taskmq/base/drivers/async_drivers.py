"""Run one statement on a caller's psycopg, asyncpg, aiosqlite or SQLAlchemy async connection.

No driver is imported here: connections are recognized by their module and methods.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

from taskmq.errors import ConfigError

__all__ = ["AsyncDriver", "Reply", "async_driver", "is_async_connection"]

PLACEHOLDER = re.compile(r"%s")


class Reply(NamedTuple):
    rows: list[tuple[Any, ...]]
    rowcount: int


class AsyncDriver(NamedTuple):
    library: str
    """``psycopg``, ``asyncpg`` or ``aiosqlite``."""
    connection: Any
    """That library's connection."""
    run: Callable[[str, Any, bool], Awaitable[Reply]]
    """Takes a statement, its values, and whether those are several sets of values."""


def is_async_connection(connection: object) -> bool:
    if hasattr(connection, "fetchval"):  # asyncpg, whose pool proxies hide their coroutines
        return True
    methods = (getattr(connection, name, None) for name in ("execute", "commit"))
    return any(inspect.iscoroutinefunction(method) for method in methods)


async def async_driver(connection: Any) -> AsyncDriver:
    """The driver behind a connection or session, whose transaction is begun if SQLAlchemy manages
    it. Raises `ConfigError` for an unsupported one."""
    if hasattr(connection, "get_bind"):  # SQLAlchemy's AsyncSession
        connection = await connection.connection()
    if not hasattr(connection, "exec_driver_sql"):
        library = _library_of(connection)
        return AsyncDriver(library, connection, partial(RUNNERS[library], connection))
    if not connection.in_transaction():
        await connection.begin()
    driver = (await connection.get_raw_connection()).driver_connection
    library = _library_of(driver)
    if library == "asyncpg" and not driver.is_in_transaction():
        await connection.exec_driver_sql("SELECT 1")  # SQLAlchemy sends BEGIN with a statement
    return AsyncDriver(library, driver, partial(_on_sqlalchemy, connection, library))


def _library_of(connection: object) -> str:
    kind = connection.__class__  # asyncpg's pool hands out proxies
    for base in kind.__mro__:
        library = base.__module__.partition(".")[0]
        if library in RUNNERS and "Connection" in base.__name__:
            return library
    raise ConfigError(
        "connection= must be an async connection of psycopg, asyncpg or aiosqlite, or a SQLAlchemy "
        f"AsyncSession or AsyncConnection on one, got {kind.__module__}.{kind.__qualname__}"
    )


async def _on_sqlalchemy(
    connection: Any, library: str, statement: str, values: Any, many: bool
) -> Reply:
    if library == "asyncpg":
        statement = _numbered(statement, values)
    sets = [
        each if isinstance(each, dict) else tuple(each) for each in (values if many else [values])
    ]
    try:
        result = await connection.exec_driver_sql(statement, sets if many else sets[0])
    except Exception as error:
        if isinstance(original := getattr(error, "orig", None), Exception):
            raise original from None
        raise
    return Reply([tuple(row) for row in result] if result.returns_rows else [], result.rowcount)


async def _on_psycopg(connection: Any, statement: str, values: Any, many: bool) -> Reply:
    async with connection.cursor(row_factory=lambda cursor: tuple) as cursor:
        await cursor.execute(statement, values, prepare=False)
        return Reply(await cursor.fetchall(), cursor.rowcount)


async def _on_asyncpg(connection: Any, statement: str, values: Any, many: bool) -> Reply:
    rows = await connection.fetch(_numbered(statement, values), *values)
    return Reply([tuple(row) for row in rows], len(rows))


async def _on_aiosqlite(connection: Any, statement: str, values: Any, many: bool) -> Reply:
    execute = connection.executemany if many else connection.execute
    async with execute(statement, values) as cursor:
        return Reply(list(await cursor.fetchall()), cursor.rowcount)


def _numbered(statement: str, values: Sequence[object]) -> str:
    """The statement with asyncpg's placeholders. The store sends arrays and some numbers as
    literals, which asyncpg accepts only for a ``text`` parameter."""
    placeholders = (
        f"${number}::text" if isinstance(value, str) else f"${number}"
        for number, value in enumerate(values, 1)
    )
    return PLACEHOLDER.sub(lambda _: next(placeholders), statement)


RUNNERS = {"psycopg": _on_psycopg, "asyncpg": _on_asyncpg, "aiosqlite": _on_aiosqlite}
