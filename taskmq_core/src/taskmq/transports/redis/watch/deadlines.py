"""Find the jobs whose lease, expiry, delay or retention has ended, and process them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from taskmq.base.slices import in_slices
from taskmq.records import WORKER_MEMORY, Dropped, MaintenanceReport
from taskmq.states import Event, JobState
from taskmq.transports.memory import terminal_states
from taskmq.transports.memory.reserve import PROMOTED_AT_ONCE, dropped_of, reclaim_job
from taskmq.transports.memory.unique import retire_keys

from . import registry
from .grace import grant_grace
from .keys import Keys
from .records import StoredJob, index_entries, scored
from .transaction import Command, Database, Transaction
from .working_set import WorkingSet

__all__ = ["Deadlines", "first_of", "indexes_of", "maintain"]

STEP = 5000
"""The most leases or expired jobs that one exchange processes, per queue."""


def indexes_of(queues: Iterable[str], *kinds: str) -> list[str]:
    return [f"{kind}:{queue}" for queue in queues for kind in kinds]


def first_of(keys: Keys, index: str, count: int = 1) -> Command:
    """The command that reads the lowest members of an index, with their scores."""
    return ("ZRANGE", keys.index(index), "0", str(count - 1), "WITHSCORES")


class Deadlines:
    """Indexes that are sorted by time, as they stand after the changes in the working set."""

    def __init__(self, store: WorkingSet, indexes: Sequence[str], heads: Sequence[Any]) -> None:
        self._store = store
        self._now = store.transaction.now
        self.earliest = {
            index: scored(head)[0][0] for index, head in zip(indexes, heads, strict=True) if head
        }

    def due(self, indexes: Sequence[str], limit: int) -> list[StoredJob]:
        """Up to ``limit`` due jobs from each index, earliest first."""
        store, now, keys = self._store, self._now, self._store.transaction.keys
        page = ("-inf", repr(now), "LIMIT", "0", str(limit))
        late = [name for name in indexes if name in self.earliest and self.earliest[name] <= now]
        replies = store.transaction.read([("ZRANGEBYSCORE", keys.index(n), *page) for n in late])
        store.load_members(member for reply in replies for member in reply)
        found: dict[str, list[tuple[float, int, StoredJob]]] = {name: [] for name in indexes}
        for job in store.loaded.values():
            for name, score in index_entries(job).items():
                if score <= now and name in found:
                    found[name].append((score, job.sequence, job))
        return [each[2] for entries in found.values() for each in sorted(entries)[:limit]]

    def reclaim(self, queues: Iterable[str], limit: int = STEP) -> list[StoredJob]:
        indexes = [n for n in indexes_of(queues, "leased") if self._is_due(n)]
        if not indexes:
            return []
        grant_grace(self._store)
        jobs = self.due(indexes, limit)[:limit]
        self._store.load_dependents(jobs)
        for job in jobs:
            reclaim_job(self._store, job, self._now, "its lease ended")
        return jobs

    def expire(self, queues: Iterable[str], limit: int = STEP) -> list[StoredJob]:
        indexes = indexes_of(queues, "expiring")
        loaded = self._store.loaded.values()
        if not any(map(self._is_due, indexes)) and all(job.expires_at is None for job in loaded):
            return []
        jobs = self.due(indexes, limit)[:limit]
        self._store.load_dependents(jobs)
        terminal_states.end_all(self._store, jobs, Event.EXPIRE, self._now)
        return jobs

    def sweep(self, queues: Sequence[str]) -> list[Dropped]:
        """Sweep the queues before a reservation. Returns the jobs that this ended."""
        dropped = dropped_of(self.reclaim(queues))
        dropped += dropped_of(self.expire(queues))
        indexes = [n for n in indexes_of(queues, "delayed") if self._is_due(n)]
        for job in self.due(indexes, PROMOTED_AT_ONCE) if indexes else ():
            job.is_delayed = False
        return dropped

    def _is_due(self, index: str) -> bool:
        return index in self.earliest and self.earliest[index] <= self._now


def maintain(database: Database, limit: int) -> tuple[MaintenanceReport, bool]:
    """See `taskmq.transport.Transport.maintain`. Also returns whether due jobs are left to
    `taskmq.transports.redis.pruning`."""
    keys = database.keys

    def step(transaction: Transaction) -> tuple[MaintenanceReport, bool]:
        store, now = WorkingSet(transaction), transaction.now
        queues = sorted(name.decode() for name in transaction.replies[0])
        transaction.has_cascade = bool(transaction.replies[1])
        indexes = [*indexes_of(queues, "leased", "expiring"), "park_ends", "finished"]
        heads = transaction.read([first_of(keys, index) for index in indexes])
        deadlines = Deadlines(store, indexes, heads)
        reclaimed = deadlines.reclaim(queues, limit)
        dropped = dropped_of(reclaimed)  # before some of the others expire
        expired = deadlines.expire(queues, limit)
        parked = deadlines.due(["park_ends"], limit)
        for job in parked:
            job.dead_reason = job.parked_reason or "parked"
        terminal_states.dead_letter_all(store, parked, now)
        dropped += dropped_of([*expired, *parked])
        due = deadlines.due(["finished"], limit)
        finished = [job for job in due if not _may_be_needed(job)]
        store.load_keys(job.key for job in finished)
        store.load_dependents(finished)
        for job in finished:
            terminal_states.discard(store, job, now)
        ended_keys = _free_ended_keys(store, limit)
        store.shared.check(scored(transaction.replies[2]), store.jobs.get, limit)
        store.save()
        report = MaintenanceReport(
            reclaimed=len(reclaimed),
            expired=len(expired),
            dead=len(parked) + sum(job.dead_reason is not None for job in reclaimed),
            purged=len(finished),
            keys_purged=ended_keys,
            workers_forgotten=registry.forget_silent(transaction, now - WORKER_MEMORY),
            dropped=tuple(dropped),
        )
        return report, len(finished) < len(due)

    _forget_empty_queues(database)
    in_slices(lambda: registry.forget_ended_leases(database, limit))
    reads: list[Command] = [("SMEMBERS", keys.queues), ("EXISTS", *keys.cascades)]
    reads.append(first_of(keys, "shared_checks", limit))
    return database.transact(step, reads, size=min(limit, STEP))


def _may_be_needed(job: StoredJob) -> bool:
    is_member = job.workflow is not None and job.state is not JobState.FAILED
    return is_member or job.state is JobState.SKIPPED


def _free_ended_keys(store: WorkingSet, limit: int) -> int:
    transaction, now = store.transaction, store.transaction.now
    page = ("-inf", repr(now), "LIMIT", "0", str(limit))
    (due,) = transaction.read([("ZRANGEBYSCORE", transaction.keys.index("key_ends"), *page)])
    store.load_keys(name.decode() for name in due)
    store.load_key_holders()
    return retire_keys(store, [name for name, key in store.keys.items() if key.until <= now], now)


def _forget_empty_queues(database: Database) -> None:
    keys = database.keys

    def lanes(queue: str) -> list[str]:
        indexes = indexes_of([queue], "ready", "delayed", "leased", "waiting", "dead")
        return list(map(keys.index, indexes))

    def step(transaction: Transaction) -> None:
        guard = transaction.guard([key for queue in empty for key in lanes(queue)])
        replies = transaction.read([*guard, *(("EXISTS", *lanes(queue)) for queue in empty)])
        pairs = zip(empty, replies[len(guard) :], strict=True)
        transaction.writes += [("SREM", keys.queues, queue) for queue, used in pairs if not used]

    queues = [name.decode() for name in database.read([("SMEMBERS", keys.queues)])[0]]
    counts = database.read([("EXISTS", *lanes(queue)) for queue in queues])
    empty = [queue for queue, count in zip(queues, counts, strict=True) if not count]
    if empty:
        database.transact(step)
