"""Settle deliveries and reserve jobs in one transaction."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate
from typing import Any

from msgspec.structs import replace

from taskmq.jobs.deliveries import MAX_BATCH_BYTES, goes_behind, is_full, size_of
from taskmq.jobs.envelope import Sealed
from taskmq.records import Readied
from taskmq.states import JobState
from taskmq.transport import Ack, Delegate, Delivery, Exchange, Reservation, RetryLater, Settlement
from taskmq.transports._weighted_queues import Turns
from taskmq.transports.memory.reserve import lease, needs_free_slot, open_queues, quotas_left
from taskmq.transports.memory.settle import settle
from taskmq.transports.redis.batch_limit import check_batch_size

from .cascades import revoke_failed_members
from .deadlines import Deadlines, first_of, indexes_of
from .enqueue import check_supported
from .records import id_of, member_of, scored
from .transaction import Command, Database, Transaction
from .working_set import WorkingSet

__all__ = ["exchange"]

Line = list[tuple[float, bytes]]
"""The first ready jobs of a queue, in order: the negated priority and the member of each."""


def exchange(
    database: Database,
    settlements: Sequence[Settlement],
    wanted: Reservation | None,
    turns: Turns,
    failure_ttl: float | None,
) -> Exchange:
    """See `taskmq.transport.Reserver.exchange`. Three round trips, or two without deliveries."""
    keys = database.keys
    new_jobs = _new_jobs(settlements, database.server.max_batch)
    ids = [settlement.delivery.job_id for settlement in settlements]
    queues = [] if wanted is None else list(wanted.queues)
    limit = 0 if wanted is None else wanted.limit
    timed = indexes_of(queues, "leased", "delayed", "expiring")
    reads: list[Command] = [("HKEYS", keys.paused), *(first_of(keys, index) for index in timed)]
    reads += [first_of(keys, f"ready:{queue}", max(limit, 1)) for queue in queues]
    reads.append(("MGET", keys.large, *map(keys.job, ids)))

    def step(transaction: Transaction) -> Exchange:
        store = WorkingSet(transaction, failure_ttl)
        paused, *replies = transaction.replies
        large, *records = replies.pop()
        store.accept(ids, records)
        answer = _settle(store, settlements, new_jobs)
        if wanted is None:
            store.save()
            return answer
        allowed = wanted
        if paused:
            allowed = replace(wanted, quotas={**wanted.quotas, **{q.decode(): 0 for q in paused}})
        deadlines = Deadlines(store, timed, replies[: len(timed)])
        dropped = deadlines.sweep(queues)
        heads = dict(zip(queues, replies[len(timed) :], strict=True))
        deliveries = _reserve(store, allowed, heads, turns, large) if limit > 0 else []
        store.save()
        _announce_leases(transaction, deliveries, deadlines, database.server.sender())
        due, waiting = _commit(transaction, queues, open_queues(allowed, deliveries))
        may_leave_jobs = large or store.has_revoked_candidates or is_full(deliveries)
        may_leave_jobs = may_leave_jobs or wanted.is_cut_at(len(deliveries))
        is_cut_short = may_leave_jobs and waiting is not None and len(deliveries) < limit
        return replace(
            answer,
            deliveries=deliveries,
            dropped=dropped,
            next_due_at=transaction.now if is_cut_short else due,
            waiting_priority=waiting,
        )

    return database.transact(step, reads, size=len(ids) + len(new_jobs) + min(limit, 1000))


def _new_jobs(settlements: Sequence[Settlement], max_batch: int | None) -> list[Sealed]:
    new_jobs: list[Sealed] = []
    for each in settlements:
        if isinstance(each, RetryLater) and each.envelope is not None:
            check_supported([each.envelope])
        elif isinstance(each, (Ack, Delegate)):
            batch = each.spawn if isinstance(each, Ack) else each.jobs
            if batch:
                check_supported(batch)
                check_batch_size(batch, max_batch)
                new_jobs += batch
    return new_jobs


def _settle(store: WorkingSet, settlements: Sequence[Settlement], new: list[Sealed]) -> Exchange:
    transaction = store.transaction
    if count := len(new) + sum(map(goes_behind, settlements)):
        (last,) = transaction.read([("INCRBY", transaction.keys.sequence, str(count))])
        store.number_from(last, count)
    if new:
        store.load_for(new)
    store.load_dependents(store.loaded.values())
    settled = [settle(store, settlement, transaction.now) for settlement in settlements]
    readied = [
        Readied(job.id, job.queue, job.priority, job.visible_at)
        for job in store.readied
        if job.state is JobState.QUEUED
    ]
    return Exchange(settled=settled, readied=readied)


def _reserve(
    store: WorkingSet, wanted: Reservation, heads: dict[str, Any], turns: Turns, large: object
) -> list[Delivery]:
    now = store.transaction.now
    if wanted.jobs is None:
        members = _choose(_lines(store, wanted, heads), wanted, turns)
        if large and len(members) > 1:
            members = _within_size(store.transaction, members)
        jobs = store.load_members(members)
    else:
        store.load(wanted.jobs)
        jobs = [job for job in map(store.loaded.get, wanted.jobs) if job]
    revoke_failed_members(store, jobs)
    deliveries, size = list[Delivery](), 0
    for job in jobs:
        if len(deliveries) >= wanted.limit or size >= MAX_BATCH_BYTES:
            break
        if job.is_ready and (wanted.jobs is None or job.queue in open_queues(wanted, deliveries)):
            if not wanted.is_slot_free(len(deliveries)) and needs_free_slot(job, wanted):
                break
            delivery = lease(store, job, wanted, now)
            if delivery.inputs:
                delivery = replace(delivery, inputs=store.shared.resolve(delivery.inputs))
            deliveries.append(delivery)
            size += size_of(delivery)
    return deliveries


def _within_size(transaction: Transaction, members: list[bytes]) -> list[bytes]:
    """The first members, up to the job that fills the batch."""
    sizes = transaction.read([("STRLEN", transaction.keys.job(id_of(each))) for each in members])
    return members[: bisect_left(list(accumulate(sizes)), MAX_BATCH_BYTES) + 1]


def _lines(store: WorkingSet, wanted: Reservation, heads: dict[str, Any]) -> dict[str, Line]:
    """Merge the stored order with the jobs that this transaction has loaded or changed."""
    lines: dict[str, Line] = {}
    for queue in open_queues(wanted, ()):
        head = scored(heads[queue])
        lines[queue] = [each for each in head if id_of(each[1]) not in store.stored]
        if len(lines[queue]) < len(head) == wanted.limit:
            keys, count = store.transaction.keys, wanted.limit + len(store.stored)
            head = scored(*store.transaction.read([first_of(keys, f"ready:{queue}", count)]))
            lines[queue] = [each for each in head if id_of(each[1]) not in store.stored]
    for job in store.loaded.values():
        if job.is_ready and job.queue in lines:
            lines[job.queue].append((-job.priority, member_of(job)))
    quotas = quotas_left(wanted, ())
    return {queue: sorted(line)[: quotas.get(queue)] for queue, line in lines.items()}


def _choose(lines: dict[str, Line], wanted: Reservation, turns: Turns) -> list[bytes]:
    """By priority, then by the queues' turns, then in the store's order."""
    chosen: list[bytes] = []
    while len(chosen) < wanted.limit and any(lines.values()):
        top = min(line[0][0] for line in lines.values() if line)
        available = {queue: bisect_left(line, (top + 1, b"")) for queue, line in lines.items()}
        shares = turns.share(available, wanted.queues, wanted.limit - len(chosen))
        for queue, count in shares.items():
            chosen += [member for _, member in lines[queue][:count]]
            del lines[queue][:count]
    return chosen


def _announce_leases(
    transaction: Transaction, deliveries: Sequence[Delivery], before: Deadlines, sender: str
) -> None:
    """Wake other workers if a new lease ends before anything that they already wait for."""
    for queue, until in {each.queue: each.lease_until for each in deliveries}.items():
        known = map(before.earliest.get, indexes_of([queue], "leased", "delayed"))
        if all(at is None or until < at for at in known):
            transaction.writes.append(("PUBLISH", transaction.keys.channel("queue", queue), sender))


def _commit(
    transaction: Transaction, queues: Sequence[str], still_open: Sequence[str]
) -> tuple[float | None, int | None]:
    """Commit, and return `Exchange.next_due_at` and `Exchange.waiting_priority`."""
    timed, ready = indexes_of(queues, "leased", "delayed"), indexes_of(still_open, "ready")
    heads = transaction.commit([first_of(transaction.keys, index) for index in timed + ready])
    due = min((scored(head)[0][0] for head in heads[: len(timed)] if head), default=None)
    top = min((scored(head)[0][0] for head in heads[len(timed) :] if head), default=None)
    return None if due is None else max(due, transaction.now), None if top is None else -int(top)
