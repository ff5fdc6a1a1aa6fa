"""Delete the logs of jobs that are gone, without reading the logs of the others.

The id of each job with a log is listed in one of 60 shards, one for each minute of the hour. The
first worker to claim a minute checks its shard. A log is thus checked within three minutes of its
first line, and then hourly. Where no record says whether a job still exists, its log is kept for a
day.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from taskmq.jobs.documents import DocumentChange
from taskmq.jobs.ids import new_id, timestamp_of
from taskmq.transport import Transport, keeps_jobs
from taskmq.transport.documents import job_logs
from taskmq.transport.documents.job_logs import change
from taskmq.transport.job_states import states_of

__all__ = ["index_entry", "prune", "prune_leftovers"]

CURSOR_KIND, CURSOR = "job_log_pruning", "minute"
"""The document with the last minute that was claimed."""
SHARDS = 60
FIRST_CHECK = 2
"""Minutes after its creation at which a log is first checked."""
STORELESS_LIFETIME = 86_400.0
PAGE = 500
"""Jobs that one call looks up."""


def index_entry(job_ids: Sequence[str], now: float) -> DocumentChange:
    """The write that lists new logs for pruning. Send it together with them."""
    return _entry(int(now // 60) + FIRST_CHECK, job_ids, now)


def prune(store: Transport, now: float) -> None:
    """Check the shards of the minutes that no worker has claimed. Raises `TransportError`."""
    minute = int(now // 60)
    cursor = next(iter(store.documents(CURSOR_KIND, [CURSOR])), None)
    last = minute - 1 if cursor is None else int(cursor.data)
    if 0 <= last - minute < SHARDS:  # a cursor further ahead comes from a wrong clock
        return
    if store.write([change(CURSOR_KIND, CURSOR, str(minute).encode(), cursor)])[0]:
        for each in range(max(min(last + 1, minute), minute - SHARDS + 1), minute + 1):
            _prune_shard(store, each, now)


def prune_leftovers(store: Transport, now: float) -> None:
    """`prune`, if a worker has ever kept logs in this store."""
    if store.documents(CURSOR_KIND, [CURSOR]):
        prune(store, now)


def _prune_shard(store: Transport, minute: int, now: float) -> None:
    """Each step rewrites the entries that it has checked as one, so that the shard stays small."""
    entries = store.documents(_kind(minute))
    if not keeps_jobs(store):
        entries = [each for each in entries if timestamp_of(each.name) <= now - STORELESS_LIFETIME]
    while entries:
        checked, ids = [], list[str]()
        while entries and len(ids) < PAGE:
            checked.append(entries.pop())
            ids += msgspec.json.decode(checked[-1].data, type=list[str])
        kept = {job.id for job in states_of(store, ids) if job is not None}
        if len(checked) == 1 and len(kept) == len(ids):
            continue
        job_logs.delete_orphans(store, [each for each in ids if each not in kept])
        removals = [change(each.kind, each.name, None, each) for each in checked]
        store.write([_entry(minute, sorted(kept), now), *removals] if kept else removals)


def _entry(minute: int, job_ids: Sequence[str], now: float) -> DocumentChange:
    return change(_kind(minute), new_id(now), msgspec.json.encode(job_ids))


def _kind(minute: int) -> str:
    return f"job_log_index.{minute % SHARDS}"
