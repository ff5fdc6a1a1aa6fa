"""The worker registry, named leases and documents."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from taskmq.jobs.documents import DocumentChange
from taskmq.records import Reclaimed, WorkerRecord
from taskmq.transports.memory.reserve import dropped_of, reclaim_job
from taskmq.transports.redis.documents import document_of, stored_form
from taskmq.transports.redis.wire import encode_record

from .records import encode
from .transaction import Command, Database, Transaction, chunked
from .working_set import WorkingSet

__all__ = [
    "acquire",
    "forget_ended_leases",
    "forget_silent",
    "lease_end",
    "reclaim",
    "records_of",
    "register",
    "surrender",
    "workers",
    "write_documents",
    "write_lease",
]

_decode_worker = msgspec.json.Decoder(WorkerRecord).decode
_decode_lease = msgspec.msgpack.Decoder(tuple[str, float]).decode


def register(database: Database, worker: WorkerRecord) -> None:
    key = database.keys.workers

    def step(transaction: Transaction) -> None:
        (entry,) = transaction.replies
        if entry is None or not worker.is_superseded_by(_decode_worker(entry)):
            transaction.writes.append(("HSET", key, worker.id, encode_record(worker)))

    database.transact(step, [("HGET", key, worker.id)])


def workers(database: Database) -> list[WorkerRecord]:
    (entries,) = database.read([("HVALS", database.keys.workers)])
    return sorted(map(_decode_worker, entries), key=lambda worker: worker.id)


def records_of(transaction: Transaction, ids: Iterable[str]) -> dict[str, WorkerRecord]:
    """The records of the registered workers among these, by id."""
    entries = transaction.read([("HGET", transaction.keys.workers, each) for each in ids])
    return {worker.id: worker for worker in map(_decode_worker, filter(None, entries))}


def reclaim(database: Database, worker: WorkerRecord) -> Reclaimed:
    keys = database.keys

    def step(transaction: Transaction) -> Reclaimed:
        entry, queues = transaction.replies
        if entry is None or not _decode_worker(entry).is_same_run(worker):
            return Reclaimed()
        store = WorkingSet(transaction)
        indexes = [keys.index(f"leased:{queue.decode()}") for queue in queues]
        replies = transaction.read([("ZRANGE", index, "0", "-1") for index in indexes])
        leased = store.load_members(sorted(member for reply in replies for member in reply))
        held = [job for job in leased if job.worker == worker.id]
        for job in held:
            reclaim_job(store, job, transaction.now, "its worker is gone")
        store.save()
        transaction.writes.append(("HDEL", keys.workers, worker.id))
        return Reclaimed(len(held), tuple(dropped_of(held)))

    return database.transact(step, [("HGET", keys.workers, worker.id), ("SMEMBERS", keys.queues)])


def forget_silent(transaction: Transaction, since: float) -> int:
    """Delete the workers without a heartbeat after ``since``. Returns their number."""
    key = transaction.keys.workers
    (entries,) = transaction.read([("HVALS", key)])
    silent = [each.id for each in map(_decode_worker, entries) if each.heartbeat_at <= since]
    transaction.writes += [("HDEL", key, worker_id) for worker_id in silent]
    return len(silent)


def acquire(database: Database, name: str, owner: str, ttl: float) -> bool:
    key = database.keys.leases

    def step(transaction: Transaction) -> bool:
        holder = _holder(transaction.replies[0], transaction.now)
        if holder not in (None, owner):
            return False
        if ttl or holder is not None:
            write_lease(transaction, name, owner, transaction.now + ttl)
        return True

    return database.transact(step, [("HGET", key, name)], lock="leases")


def surrender(database: Database, name: str, owner: str) -> bool:
    key = database.keys.leases

    def step(transaction: Transaction) -> bool:
        if _holder(transaction.replies[0], transaction.now) != owner:
            return False
        transaction.writes += [("HDEL", key, name), ("ZREM", database.keys.lease_ends, name)]
        return True

    return database.transact(step, [("HGET", key, name)], lock="leases")


def forget_ended_leases(database: Database, limit: int) -> bool:
    """Delete up to ``limit`` ended leases. Returns whether more work may be left.

    Earlier releases do not write the index, so it can be out of date or lack entries.
    """
    keys = database.keys

    def step(transaction: Transaction) -> bool:
        count, indexed = transaction.replies
        page = ("-inf", repr(transaction.now), "LIMIT", "0", str(limit))
        (names,) = transaction.read([("ZRANGEBYSCORE", keys.lease_ends, *page)])
        found = transaction.read([("HMGET", keys.leases, *names)])[0] if names else []
        entries = dict(zip(names, found, strict=True))
        is_incomplete = count > indexed and _scan_leases(transaction, entries, limit)
        ends = {name: lease_end(entry) for name, entry in entries.items()}
        ended = [name for name, end in ends.items() if end <= transaction.now]
        live: list[bytes | str] = []
        for name in ends.keys() - ended:
            live += repr(ends[name]), name
        transaction.writes += chunked("HDEL", keys.leases, ended)
        transaction.writes += chunked("ZREM", keys.lease_ends, ended)
        transaction.writes += chunked("ZADD", keys.lease_ends, live)
        return is_incomplete or len(names) == limit

    reads = [("HLEN", keys.leases), ("ZCARD", keys.lease_ends)]
    return database.transact(step, reads, lock="leases", size=limit)


def _scan_leases(transaction: Transaction, entries: dict[bytes, bytes], limit: int) -> bool:
    """Add the next page of leases to ``entries``. Returns whether pages are left."""
    keys = transaction.keys
    (cursor,) = transaction.read([("HGET", keys.meta, "lease_cursor")])
    scan = ("HSCAN", keys.leases, cursor or "0", "COUNT", str(limit))
    ((cursor, page),) = transaction.read([scan])
    entries.update(zip(page[::2], page[1::2], strict=True))
    transaction.writes.append(("HSET", keys.meta, "lease_cursor", cursor))
    return bool(cursor != b"0")


def write_lease(transaction: Transaction, name: str, owner: str, expires_at: float) -> None:
    keys = transaction.keys
    transaction.writes.append(("HSET", keys.leases, name, encode((owner, expires_at))))
    transaction.writes.append(("ZADD", keys.lease_ends, repr(expires_at), name))


def lease_end(entry: bytes | None) -> float:
    """When a stored named lease ends or has ended; 0 without one."""
    return 0.0 if entry is None else _decode_lease(entry)[1]


def _holder(entry: bytes | None, now: float) -> str | None:
    if entry is None:
        return None
    owner, until = _decode_lease(entry)
    return owner if now < until else None


def write_documents(database: Database, changes: Sequence[DocumentChange]) -> list[bool]:
    """See `taskmq.transport.Documents.write`."""
    keys = database.keys

    def step(transaction: Transaction) -> list[bool]:
        revisions = {
            (each.kind, each.name): value and document_of(each.kind, each.name, value).revision
            for each, value in zip(changes, transaction.replies, strict=True)
        }
        written = []
        for each in changes:
            written.append(revisions[each.kind, each.name] == each.expected)
            if written[-1]:
                revisions[each.kind, each.name] = None if each.data is None else each.revision
                transaction.writes.append(_write(keys.documents(each.kind), each))
        kinds = {each.kind for each, done in zip(changes, written, strict=True) if done}
        transaction.writes += [("PUBLISH", keys.channel("kind", kind), "") for kind in kinds]
        return written

    reads = [("HGET", keys.documents(each.kind), each.name) for each in changes]
    return database.transact(step, reads, lock="documents", size=len(changes))


def _write(key: str, change: DocumentChange) -> Command:
    if change.data is None:
        return ("HDEL", key, change.name)
    return ("HSET", key, change.name, stored_form(change.revision, change.data))
