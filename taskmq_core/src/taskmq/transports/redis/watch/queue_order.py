"""Find a job's position in its queue."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from taskmq.transport import MAX_POSITION
from taskmq.transports.memory.lanes import READY_STATES
from taskmq.transports.redis.queue_order import PROMOTED_AT_ONCE

from .query import get
from .records import id_of, member_of
from .transaction import Database
from .working_set import WorkingSet

__all__ = ["position"]

Change = Callable[[Sequence[str], Callable[[WorkingSet, float], None]], None]
"""Loads jobs and changes them in one transaction."""


def position(database: Database, change: Change, job_id: str) -> int | None:
    """See `taskmq.transport.QueuePositions`. The queue's due jobs are made ready first."""
    (job,), now = get(database, [job_id]), database.now()
    if job is None or job.state not in READY_STATES or (job.is_delayed and job.visible_at > now):
        return None
    ready, delayed = (database.keys.index(f"{kind}:{job.queue}") for kind in ("ready", "delayed"))
    read_due = ("ZRANGEBYSCORE", delayed, "-inf", repr(now), "LIMIT", "0", str(PROMOTED_AT_ONCE))
    for _ in range(0, MAX_POSITION, PROMOTED_AT_ONCE):
        (due,) = database.read([read_due])
        if not due:
            break
        ids = list({job_id, *map(id_of, due)})
        change(ids, partial(_promote, ids))
    (ahead,) = database.read([("ZRANK", ready, member_of(job))])
    return None if ahead is None else min(int(ahead), MAX_POSITION)


def _promote(ids: Sequence[str], store: WorkingSet, now: float) -> None:
    for job in map(store.loaded.get, ids):
        if job is not None and job.visible_at <= now:
            job.is_delayed = False
