"""Operations that can reach many jobs. They run in slices, and release the store's lock between."""

from __future__ import annotations

from collections.abc import Sequence

from taskmq.base.slices import pages_of
from taskmq.transports._sql_constants import SLICE

from .database import Database
from .wire import texts

__all__ = ["admin_timeout", "delete", "finish_deferred_work", "purge", "revoke"]

ADMIN_TIMEOUT = 60.0
HAS_MORE = "taskmq.has_deferred_work(%(now)s::float8)"
ARGUMENTS = "%(now)s::float8, %(ids)s::text[], %(how)s::int, %(by)s::text"
REVOKE = f"SELECT taskmq.revoke({ARGUMENTS})"
REVOKE_UNLOCKED = f"SELECT *, {HAS_MORE} FROM taskmq.revoke_unlocked({ARGUMENTS})"  # noqa: S608
PURGE_SLICE = f"""
SELECT last_seq, deleted, {HAS_MORE}
FROM taskmq.purge_slice(%(now)s::float8, %(queue)s::text, {SLICE}, %(last_seq)s::bigint)
"""  # noqa: S608  # constants
DELETE = "SELECT taskmq.delete_in(%s::text[], %s::text[])"
RUN_SLICE = "SELECT taskmq.run_deferred_slice(%s::float8)"


def admin_timeout(database: Database) -> float:
    """The timeout for administrative calls, in seconds."""
    return max(ADMIN_TIMEOUT, database.options.timeout)


def finish_deferred_work(database: Database, now: float | None) -> None:
    """Do the deferred work that is due. See ``sql/functions/deferred.sql``."""
    while database.call(RUN_SLICE, (now,), call_timeout=admin_timeout(database))[0][0]:
        pass


def revoke(
    database: Database, job_ids: Sequence[str], how: int, by: str, now: float | None
) -> list[bool]:
    """See `taskmq.transport.JobStore.revoke`."""
    given = {"now": now, "ids": texts(job_ids), "how": how, "by": by}
    timeout = admin_timeout(database)
    ((found, left, has_more),) = database.call(REVOKE_UNLOCKED, given, call_timeout=timeout)
    unfinished = set(found)
    if has_more:
        finish_deferred_work(database, now)
    if left:  # this waits for the transactions that hold them
        given["ids"] = texts(left)
        unfinished.update(database.call(REVOKE, given, call_timeout=timeout)[0][0])
    return [job_id in unfinished for job_id in job_ids]


def delete(database: Database, job_ids: Sequence[str], states: Sequence[str]) -> int:
    """Delete the given jobs that are in one of these states. Returns their number."""
    timeout = admin_timeout(database)
    return sum(
        database.call(DELETE, (texts(page), texts(states)), call_timeout=timeout)[0][0]
        for page in pages_of(job_ids, SLICE)
    )


def purge(database: Database, queue: str, now: float | None) -> int:
    """See `taskmq.transport.JobStore.purge`."""
    timeout = admin_timeout(database)
    last_seq, total, deleted = None, 0, SLICE
    while deleted == SLICE:
        given = {"now": now, "queue": queue, "last_seq": last_seq}
        ((last_seq, deleted, has_more),) = database.call(PURGE_SLICE, given, call_timeout=timeout)
        total += deleted
        if has_more:
            finish_deferred_work(database, now)
    return total
