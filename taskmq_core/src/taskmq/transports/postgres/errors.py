"""Translate PostgreSQL and psycopg errors into taskmq errors."""

from __future__ import annotations

import psycopg

from taskmq.errors import (
    SchemaMismatch,
    StoreCorrupt,
    StoreFull,
    TransportBusy,
    TransportError,
    TransportUnavailable,
)

from .connection import NO_ANSWER
from .lock_waits import LOCK_NOT_AVAILABLE, waited_for
from .options import Options

__all__ = [
    "NEEDS_EXCLUSIVE_LOCK",
    "SilentAfterLogin",
    "breaks_connection",
    "is_conflict",
    "is_out_of_connections",
    "is_outcome_unknown",
    "translate",
]

NEEDS_EXCLUSIVE_LOCK = "TQ000"
"""Raised by ``sql/functions/locks.sql``: retry the transaction with the exclusive lock."""

CONFLICTS = ("40001", "40P01")  # serialization, deadlock
OUT_OF_CONNECTIONS = ("too many clients", "too many connections", "connection slots", "max_client")
"""In the refusals of PostgreSQL and PgBouncer. A failed login has no SQLSTATE in libpq."""
EXPLANATIONS: dict[str, tuple[type[TransportError], str]] = {
    "22P05": (TransportError, "has an encoding that lacks a character of this name or key; use a "
              "UTF8 database"),
    "25006": (TransportUnavailable, "is read-only (a standby?); name the primary, or several hosts"
              " and target_session_attrs=read-write"),
    "28": (TransportUnavailable, "refuses this user; check the name, the password and pg_hba.conf"),
    "3D000": (TransportUnavailable, "has no such database; create it first"),
    "42501": (TransportUnavailable, "denied permission to this user; docs/reference/postgres.md"
              " has the grants"),
    "53300": (TransportUnavailable, "has no connection left; raise max_connections or lower "
              "?connections="),
    "53100": (StoreFull, "is full: no space left on its disk; nothing was written"),
    "53200": (StoreFull, "is out of memory; nothing was written"),
    "54": (StoreFull, "has reached one of its limits; nothing was written"),
    "57014": (TransportUnavailable, "cancelled the statement (statement_timeout, or by hand)"),
    "57P": (TransportUnavailable, "is shutting down or starting up"),
    "08": (TransportUnavailable, "cannot be reached"),
    "40": (TransportUnavailable, "reported a conflict between transactions; try again, and repeat "
           "the whole transaction if it is your own"),
    "55": (TransportUnavailable, "could not acquire a lock"),
    "XX001": (StoreCorrupt, "has damaged data; restore it from a backup, or see pg_amcheck"),
    "XX002": (StoreCorrupt, "has a damaged index; run REINDEX"),
}  # fmt: skip
"""By SQLSTATE or its prefix: https://www.postgresql.org/docs/current/errcodes-appendix.html"""
MISSING = ("3F000", "42P01", "42883", "42703", "42704")


class SilentAfterLogin(psycopg.OperationalError):
    """A new connection has not answered its first statement, as when a pooler is full."""


def translate(error: psycopg.Error, options: Options) -> TransportError:
    """The taskmq error for a driver error. Never raises."""
    code = error.sqlstate or ""
    detail = _first_line(error)
    if code in MISSING:
        return SchemaMismatch(
            f"{options.where}: schema {options.schema!r} lacks a part of taskmq's tables and "
            f"functions ({detail}); run: taskmq migrate-schema"
        )
    if code == LOCK_NOT_AVAILABLE:
        return TransportUnavailable(
            f"{options.where}: timed out waiting for {waited_for(error)}, which another "
            "transaction holds"
        )
    if is_out_of_connections(error):
        return TransportBusy(f"{options.where} {EXPLANATIONS['53300'][1]} ({detail})")
    if _may_be_full_pooler(error, options):
        return TransportBusy(f"{options.where}: {detail}; the pooler may have no free connection")
    for length in (5, 3, 2):
        if len(code) == 5 and code[:length] in EXPLANATIONS:
            kind, text = EXPLANATIONS[code[:length]]
            return kind(f"{options.where} {text} ({detail})")
    if not code and isinstance(error, (psycopg.OperationalError, psycopg.InterfaceError)):
        return TransportUnavailable(f"{options.where} cannot be reached: {detail}")
    return TransportError(f"{options.where}: unexpected error: {type(error).__name__}: {detail}")


def _may_be_full_pooler(error: psycopg.Error, options: Options) -> bool:
    if isinstance(error, SilentAfterLogin) or "query_wait_timeout" in _first_line(error):
        return True
    return options.pooler and not error.sqlstate and _first_line(error).startswith(NO_ANSWER)


def is_outcome_unknown(error: psycopg.Error) -> bool:
    """Whether the connection was lost or the statement cancelled."""
    return (error.sqlstate or "")[:2] in ("", "08", "57")


def is_conflict(error: psycopg.Error) -> bool:
    """Whether the transaction was rolled back because of another one, and can be retried."""
    return error.sqlstate in CONFLICTS


def is_out_of_connections(error: psycopg.Error) -> bool:
    """Whether the server refused a connection because it has too many."""
    return not error.sqlstate and any(sign in str(error) for sign in OUT_OF_CONNECTIONS)


def breaks_connection(error: BaseException) -> bool:
    """Whether to close the connection, because it is broken or leads to the wrong server."""
    if not isinstance(error, psycopg.Error):
        return True
    code = error.sqlstate or ""
    return code == "25006" or code[:2] in ("", "08", "57", "XX")


def _first_line(error: psycopg.Error) -> str:
    lines = [line.strip() for line in str(error).splitlines() if line.strip()]
    return lines[0] if lines else type(error).__name__
