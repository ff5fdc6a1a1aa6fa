"""Say what a statement waited for when it ran into ``lock_timeout``."""

from __future__ import annotations

import psycopg

from .connection import Rows

__all__ = ["LOCK_NOT_AVAILABLE", "OLDEST_TRANSACTION", "describe_holder", "waited_for"]

LOCK_NOT_AVAILABLE = "55P03"
OLDEST_TRANSACTION = """
SELECT pid, application_name, state, extract(epoch FROM clock_timestamp() - xact_start)::float8
FROM pg_stat_activity
WHERE pid <> pg_backend_pid() AND wait_event_type IS DISTINCT FROM 'Lock' AND pid IN (
    SELECT pid FROM pg_locks
    WHERE granted AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND (
        mode NOT IN ('AccessShareLock', 'ShareUpdateExclusiveLock')
        AND relation IN (SELECT oid FROM pg_class WHERE relnamespace = 'taskmq'::regnamespace)
        OR locktype = 'advisory' AND classid = hashtext('taskmq')::oid AND objid = 0
    )
)
ORDER BY xact_start LIMIT 1
"""
"""The oldest transaction that has written to the store or holds its lock, and is not waiting."""


def waited_for(error: psycopg.Error, keys: str = "") -> str:
    """The subject of a lock timeout, from the error's context. ``keys`` names the call's keys."""
    context = str(error)
    if "lock_store" in context:
        return "the store's lock"
    if any(sign in context for sign in ("_keys(", '"keys"')):
        return keys or "an idempotency key or a unique key"
    if "lock_jobs" in context or '"jobs' in context:
        return "a job's row"
    return "a lock on one of the store's tables"


def describe_holder(rows: Rows) -> str:
    """A sentence about the result of `OLDEST_TRANSACTION`; empty if there is none."""
    if not rows:
        return ""
    ((pid, application, state, age),) = rows
    name = f" of {application!r}" if application else ""
    # Other users' sessions show no state or age.
    doing = f", {state}, open for {age:.0f} s" if state and age is not None else ""
    return f". The oldest transaction that uses the store is process {pid}{name}{doing}"
