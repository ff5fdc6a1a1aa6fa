"""Find the ``atomic()`` blocks that a submit follows, and whether they can reach the store."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from taskmq import App
from taskmq.base.urls import normalized, sqlite_path
from taskmq.errors import TransportUnavailable
from taskmq.transactions.django import after_commit, open_transactions

from .known_connections import may_be_in_transaction

__all__ = [
    "after_commit",
    "can_store_jobs",
    "connects_to",
    "followed_transactions",
    "may_be_in_transaction",
    "outside_transaction",
]

LOOPBACK = ("localhost", "127.0.0.1", "::1")

_is_outside: ContextVar[bool] = ContextVar("taskmq_outside_transaction", default=False)


@contextmanager
def outside_transaction() -> Iterator[None]:
    """Store the jobs and signals of this block at once, so that no rollback discards them.

    >>> with outside_transaction():  # inside transaction.atomic()
    ...     report.delay()

    A job may then start before the commit. In a store outage, its submit raises.
    """
    token = _is_outside.set(True)
    try:
        yield
    finally:
        _is_outside.reset(token)


def followed_transactions() -> list[Any]:
    """The connections whose commit a submit waits for."""
    return [] if _is_outside.get() else open_transactions()


def can_store_jobs(connection: Any, app: App) -> bool:
    """Whether the app's outbox or store is in the connection's database."""
    outbox, store = app.config.outbox, app.config.transport
    if outbox is not None and connects_to(connection, outbox):
        return True
    try:
        # A test may have replaced the store that the URL names.
        return connects_to(connection, store) and app.transport.capabilities.transactional
    except TransportUnavailable as error:
        if connection.vendor != "sqlite":
            raise
        raise TransportUnavailable(
            "cannot open the store inside atomic(). If it has no tables yet, this block's own lock "
            f"keeps them from being created: run manage.py migrate first. SQLite's error: {error}"
        ) from error


def connects_to(connection: Any, url: str) -> bool:
    """Whether a Django connection's settings and ``url`` name the same database."""
    scheme = normalized(url).partition("://")[0]
    database = connection.settings_dict
    if scheme == connection.vendor == "sqlite":
        return Path(sqlite_path(url)).resolve() == Path(database["NAME"]).resolve()
    if scheme in ("postgres", "postgresql") and connection.vendor == "postgresql":
        own = _address(database["HOST"], database["PORT"], database["NAME"])
        return own == _address_in(url)
    return False


def _address_in(url: str) -> tuple[str, str, str] | None:
    parts = urlsplit(url)
    if "," in parts.netloc.rpartition("@")[2]:  # several hosts
        return None
    query = dict(parse_qsl(parts.query))
    return _address(
        query.get("host") or unquote(parts.hostname or ""),
        query.get("port") or parts.port,
        query.get("dbname") or unquote(parts.path[1:]),
    )


def _address(host: str | None, port: object, name: str) -> tuple[str, str, str]:
    """Host, port and database name, with libpq's defaults."""
    host = (host or os.environ.get("PGHOST", "")).lower()
    port = port or os.environ.get("PGPORT", "5432")
    return "localhost" if host in LOOPBACK else host, str(port), name
