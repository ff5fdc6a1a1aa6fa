"""Store a large result once. See `taskmq.transports.redis.shared_results` for the design."""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property

import msgspec

from taskmq.codec import Payload
from taskmq.records import WorkerRecord
from taskmq.transport.storage import RECHECK_AFTER
from taskmq.transports.memory.job import Job
from taskmq.transports.redis.shared_results import (
    MAX_COPIED,
    SHARED_CODEC,
    SILENCE,
    WORKER_MARK,
    shared_name,
)
from taskmq.transports.redis.wire import payload_of, stored_form_of

from .transaction import Command, Transaction, chunked

__all__ = ["SharedResults"]

_decode_worker = msgspec.json.Decoder(WorkerRecord).decode


class SharedResults:
    """The shared results that one transaction reads and changes. It must hold the lock."""

    def __init__(self, transaction: Transaction) -> None:
        self._transaction = transaction
        self._references: dict[bytes, Payload] = {}
        self._results: dict[str, Payload] = {}
        self._added: defaultdict[str, set[str]] = defaultdict(set)
        self._removed: defaultdict[str, set[str]] = defaultdict(set)

    @cached_property
    def _may_share(self) -> bool:
        transaction, mark = self._transaction, WORKER_MARK.encode()
        (entries,) = transaction.read([("HVALS", transaction.keys.workers)])
        older = (_decode_worker(entry) for entry in entries if not entry.endswith(mark))
        return all(worker.heartbeat_at < transaction.now - SILENCE for worker in older)

    def add_reader(self, reader: str, dependency: str, result: Payload) -> Payload:
        """What the reader's edge stores: a reference, or the result itself."""
        if len(result.data) <= MAX_COPIED or not self._may_share:
            return result
        if (reference := self._references.get(result.data)) is None:
            digest = hashlib.sha256(result.data).hexdigest()[:40]
            reference = self._references[result.data] = Payload(SHARED_CODEC, digest.encode())
        name = shared_name(dependency, reference.data)
        self._results[name] = result
        self._added[name].add(reader)
        return reference

    def resolve(self, inputs: Mapping[str, Payload]) -> dict[str, Payload]:
        """Replace references by their results. One whose result the server has lost stays, and
        its job is parked because no worker can decode that input."""
        names = {
            job_id: shared_name(job_id, each.data)
            for job_id, each in inputs.items()
            if each.codec == SHARED_CODEC
        }
        missing = [name for name in names.values() if name not in self._results]
        replies = self._transaction.read(chunked("HMGET", self._transaction.keys.shared, missing))
        found = zip(missing, (data for reply in replies for data in reply), strict=True)
        self._results.update((name, payload_of(data)) for name, data in found if data)
        known = {id: self._results[name] for id, name in names.items() if name in self._results}
        return {**inputs, **known}

    def release(self, job: Job) -> None:
        """Give up a job's references."""
        for name in _names_read_by(job):
            self._added[name].discard(job.id)
            self._removed[name].add(job.id)

    def check(
        self, heads: Sequence[tuple[float, bytes]], get: Callable[[str], Job | None], limit: int
    ) -> None:
        """Remove the readers of due results that have gone without a release, about ``limit``."""
        transaction, keys = self._transaction, self._transaction.keys
        due = [name.decode() for at, name in heads if at <= transaction.now]
        count = str(max(1, limit // max(1, len(due))))
        replies = transaction.read([("SRANDMEMBER", keys.readers(name), count) for name in due])
        for name, readers in zip(due, replies, strict=True):
            gone = self._removed[name]
            for reader in map(bytes.decode, readers):
                if (job := get(reader)) is not None and name in _names_read_by(job):
                    at = repr(transaction.now + RECHECK_AFTER)
                    transaction.writes.append(("ZADD", keys.shared_checks, at, name))
                    break
                gone.add(reader)

    def save(self) -> None:
        """Add the writes to the transaction."""
        transaction, keys = self._transaction, self._transaction.keys
        added = {name: readers for name, readers in self._added.items() if readers}
        shrunk = [name for name in self._removed if name not in added]
        reads: list[Command] = [("HEXISTS", keys.shared, name) for name in added]
        reads += [("SCARD", keys.readers(name)) for name in shrunk]
        pairs = [(name, reader) for name in shrunk for reader in self._removed[name]]
        reads += [("SISMEMBER", keys.readers(name), reader) for name, reader in pairs]
        replies = iter(transaction.read(reads))
        new = [name for name in added if not next(replies)]
        left = {name: next(replies) for name in shrunk}
        for name, _ in pairs:
            left[name] -= next(replies)
        writes, at = transaction.writes, repr(transaction.now + RECHECK_AFTER)
        for name, readers in self._removed.items():
            writes += chunked("SREM", keys.readers(name), list(readers))
        for name, readers in added.items():
            writes += chunked("SADD", keys.readers(name), list(readers))
        for name in new:
            writes.append(("HSET", keys.shared, name, stored_form_of(self._results[name])))
            writes.append(("ZADD", keys.shared_checks, at, name))
        unread = [name for name, count in left.items() if not count]
        writes += chunked("HDEL", keys.shared, unread) + chunked("ZREM", keys.shared_checks, unread)


def _names_read_by(job: Job) -> Iterator[str]:
    for job_id, edge in job.edges.items():
        if edge.result is not None and edge.result.codec == SHARED_CODEC:
            yield shared_name(job_id, edge.result.data)
