"""Borrow one connection from a redis-py pool, for exchanges that its client has no method for."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

__all__ = ("borrowed", "connection_from", "round_trip")


def connection_from(pool: Any) -> Any:
    try:
        return pool.get_connection()
    except TypeError:  # redis-py before 5.3 requires a command name
        return pool.get_connection("pubsub")


@contextmanager
def borrowed(pool: Any) -> Iterator[Any]:
    """Borrow a connection. It is closed if the block raises, since replies may be left unread."""
    connection = connection_from(pool)
    try:
        yield connection
    except BaseException:
        connection.disconnect()
        raise
    finally:
        pool.release(connection)


def round_trip(connection: Any, commands: Sequence[Sequence[Any]]) -> list[Any]:
    """Send commands together, and return their replies."""
    connection.send_packed_command(connection.pack_commands(commands))
    return [connection.read_response() for _ in commands]
