"""Extract the driver connection from a caller's connection, for transactional enqueue."""

from __future__ import annotations

from typing import Any

from taskmq.base.drivers.async_bridge import BridgedConnection
from taskmq.base.drivers.async_drivers import is_async_connection
from taskmq.errors import ConfigError

__all__ = ["driver_connection"]


def driver_connection(connection: Any) -> Any:
    """The driver's connection. SQLAlchemy and Django connections are in a transaction afterwards.

    Raises `ConfigError` if the argument is not a connection, or is in autocommit mode.
    """
    if isinstance(connection, BridgedConnection):
        return connection
    if is_async_connection(connection):
        raise ConfigError(
            f"connection= is async ({type(connection).__qualname__}), and submit() cannot await "
            "it: write await task.asubmit(..., connection=...)"
        )
    if hasattr(connection, "get_bind") and callable(getattr(connection, "connection", None)):
        connection = connection.connection()  # SQLAlchemy's Session: begins its transaction
    if hasattr(connection, "exec_driver_sql"):
        return _of_sqlalchemy(connection)
    if hasattr(connection, "ensure_connection"):
        return _of_django(connection)
    if not callable(getattr(connection, "cursor", None)):
        raise ConfigError(
            f"connection= must be a database connection of psycopg, sqlite3, SQLAlchemy or Django, "
            f"got {type(connection).__module__}.{type(connection).__qualname__}"
        )
    return connection


def _of_sqlalchemy(connection: Any) -> Any:
    if not hasattr(connection, "in_transaction"):
        raise ConfigError("connection= must be a SQLAlchemy Connection or Session, not an Engine")
    if not connection.in_transaction():
        connection.begin()  # as its own first statement would
    driver = connection.connection.driver_connection
    if is_async_connection(driver):
        raise ConfigError(
            "connection= is the sync side of an async SQLAlchemy connection: write "
            "await task.asubmit(..., connection=...) with the AsyncSession or AsyncConnection"
        )
    return driver


def _of_django(connection: Any) -> Any:
    connection.ensure_connection()
    if not connection.in_atomic_block:
        raise ConfigError(
            "connection= is a Django connection outside a transaction: submit within "
            "transaction.atomic()"
        )
    return connection.connection
