"""The caller's own connection to the file, in whose transaction jobs are stored."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from taskmq.base.drivers.async_bridge import BridgedConnection
from taskmq.errors import ConfigError, WrongDatabase
from taskmq.transports._caller_connections import driver_connection

from .errors import translate

__all__ = ["callers_connection"]


@contextmanager
def callers_connection(
    connection: object, path: Path, role: str = "store"
) -> Iterator[sqlite3.Connection]:
    """Yield the connection in a transaction, set up for our statements, and restore its settings.

    Raises `ConfigError` if it is not a connection to this file, and a
    `taskmq.errors.TransportError` for SQLite errors. The transaction is the caller's and stays
    open. ``role`` names the file in errors: ``store`` or ``outbox``.
    """
    caller = driver = driver_connection(connection)
    wanted = f"connection= must connect to the {role}'s file {path}"
    if isinstance(caller, BridgedConnection):
        if caller.library != "aiosqlite":
            raise WrongDatabase(f"{wanted}, got a connection of {caller.library}")
        driver = caller.driver
    elif not isinstance(caller, sqlite3.Connection):
        raise WrongDatabase(f"{wanted}, got a connection of {type(caller).__module__}")
    made_rows, made_texts = driver.row_factory, driver.text_factory
    driver.row_factory, driver.text_factory = None, str
    try:
        _check_file(caller, path, wanted)
        if not driver.in_transaction:
            if driver.isolation_level is None or getattr(driver, "autocommit", None) is True:
                raise ConfigError(
                    "connection=: it is in autocommit mode with no open transaction: "
                    "BEGIN one first"
                )
            caller.execute("BEGIN IMMEDIATE")  # as its first write would
        yield caller
    except sqlite3.Error as error:
        if "same thread" in str(error):
            raise ConfigError(
                "connection= is a sqlite3 connection of another thread: call submit() in that "
                "thread, or pass an aiosqlite connection to asubmit()"
            ) from None
        raise translate(error, path) from error
    finally:
        driver.row_factory, driver.text_factory = made_rows, made_texts


def _check_file(caller: sqlite3.Connection, path: Path, wanted: str) -> None:
    (file,) = [file for _, name, file in caller.execute("PRAGMA database_list") if name == "main"]
    if not (file and path.exists() and path.samefile(file)):
        raise WrongDatabase(f"{wanted}, got one to {file or 'a database in memory'}")
