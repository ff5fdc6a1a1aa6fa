"""Store new jobs, and refuse those that need the scripts."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from functools import partial

from taskmq.errors import UnsupportedJob
from taskmq.jobs.envelope import Sealed
from taskmq.transport import Enqueued
from taskmq.transports._shared_fields import is_unconstrained
from taskmq.transports.memory import enqueue as rules
from taskmq.transports.redis.batch_limit import check_batch_size
from taskmq.transports.redis.receipts import CANCELLED, RECEIPT_TTL, Receipt
from taskmq.transports.redis.repeats import store_once
from taskmq.transports.redis.replication import ReplicaWait

from . import query
from .transaction import MAX_WATCHED, Command, Database, Transaction
from .working_set import WorkingSet, decode_key

__all__ = ["check_supported", "enqueue", "key_holders"]


def enqueue(
    database: Database, batch: Sequence[Sealed], wait: ReplicaWait | None = None
) -> list[Enqueued]:
    """See `taskmq.transport.Producer.enqueue`.

    A small batch without dependencies or unique keys does not depend on the state of a stored job.
    It takes no lock, so producers do not wait for workers or for each other.
    """
    check_supported(batch)
    check_batch_size(batch, database.server.max_batch)
    if all(sealed.envelope.result_ttl >= RECEIPT_TTL for sealed in batch):
        # Their records reveal a repeat.
        return _store(database, batch, None, wait)
    return store_once(database.server, batch, partial(_store, database, wait=wait))


def _store(
    database: Database, batch: Sequence[Sealed], receipt: Receipt | None, wait: ReplicaWait | None
) -> list[Enqueued]:
    keys, envelopes = database.keys, [sealed.envelope for sealed in batch]
    ids = [envelope.id for envelope in envelopes]
    names = [envelope.key for envelope in envelopes if envelope.key is not None]
    edges = sum(len(envelope.after) for envelope in envelopes)
    is_small = len(ids) + len(names) <= MAX_WATCHED
    is_independent = is_small and not edges and not any(each.unique for each in envelopes)
    reads: list[Command] = [("INCRBY", keys.sequence, str(len(batch)))]
    if is_small:
        watched = [*map(keys.job, ids), *map(keys.idempotency, names)]
        reads += [("WATCH", *watched), ("MGET", *watched)]
    if receipt is not None:
        receipt_key = database.server.name(receipt.name)
        tags = receipt_key, receipt_key + CANCELLED
        reads += [("WATCH", *tags), ("MGET", *tags)]

    def step(transaction: Transaction) -> list[Enqueued]:
        if receipt is not None and receipt.tag.encode() in transaction.replies[-1]:
            return [Enqueued(job_id, True) for job_id in ids]
        store = WorkingSet(transaction)
        store.number_from(transaction.replies[0], len(batch))
        if is_small:
            store.accept(ids, transaction.replies[2][: len(ids)])
            store.accept_keys(names, transaction.replies[2][len(ids) :])
            store.load_key_holders()
        if not is_independent:
            store.load_for(batch)
        answers = rules.enqueue(store, batch, transaction.now)
        store.save()
        if receipt is not None and all(answer.created for answer in answers):
            transaction.writes.append(("SET", receipt_key, receipt.tag, "EX", str(RECEIPT_TTL)))
        return answers

    size = len(batch) + edges
    return database.transact(step, reads, size=size, try_unlocked=is_independent, wait=wait)


def key_holders(database: Database, names: Collection[str]) -> dict[str, tuple[str, bytes]]:
    """The job id and fingerprint of each of these idempotency keys that is in use."""
    (found,) = database.read([("MGET", *map(database.keys.idempotency, names))])
    keys = {name: decode_key(data) for name, data in zip(names, found, strict=True) if data}
    now, jobs = database.now(), query.get(database, [key.job_id for key in keys.values()])
    pairs = zip(keys.items(), jobs, strict=True)
    return {name: (k.job_id, k.fingerprint) for (name, k), job in pairs if now < k.end_with(job)}


def check_supported(batch: Iterable[Sealed]) -> None:
    """Refuse a job that needs a missing capability. A client that has not yet
    detected the mode cannot check this itself."""
    for sealed in batch:
        if is_unconstrained(sealed):
            continue
        envelope = sealed.envelope
        if envelope.limits:
            need = f"has a {envelope.limits[0].kind} limit"
        elif envelope.fair is not None:
            need = "has a fair_key"
        elif sealed.capacity is not None:
            need = f"goes to queue {envelope.queue!r}, which has a capacity"
        else:
            continue
        raise UnsupportedJob(
            f"a job of {envelope.task!r} {need}, which Redis cannot enforce without Lua scripts; "
            "nothing was stored. Remove the option, or use a server that allows scripting"
        )
