"""Postpone the leases that may have ended during an outage. See `taskmq.transport.lease_grace`."""

from __future__ import annotations

from taskmq.transport import lease_grace

from . import registry
from .records import StoredJob
from .working_set import WorkingSet

__all__ = ["grant_grace"]


def grant_grace(store: WorkingSet) -> None:
    """Start a grace period if one is due. Call it before reclaiming."""
    transaction = store.transaction
    keys, now = transaction.keys, transaction.now
    queues, last, reconnected = transaction.read(
        [
            ("SMEMBERS", keys.queues),
            ("HGET", keys.leases, lease_grace.LAST_GRACE),
            ("HGET", keys.leases, lease_grace.RECONNECTED),
        ]
    )
    covered = lease_grace.covered_until(registry.lease_end(last))
    indexes = [keys.index(f"leased:{queue.decode()}") for queue in queues]

    def ending_by(deadline: float) -> list[tuple[float, StoredJob]]:
        bounds = (f"({covered!r}", repr(deadline))
        replies = transaction.read([("ZRANGEBYSCORE", index, *bounds) for index in indexes])
        jobs = store.load_members(member for reply in replies for member in reply)
        return [(job.lease_until, job) for job in jobs if job.lease_until is not None]

    overdue = ending_by(now)
    holders = registry.records_of(transaction, {job.worker for _, job in overdue if job.worker})
    ended = [
        lease_grace.EndedLease(at, holders[job.worker])
        for at, job in overdue
        if job.worker in holders
    ]
    until = lease_grace.grace_end(ended, registry.lease_end(reconnected), now)
    if until is not None:
        for _, job in ending_by(until):
            store.extend(job, until)
        expires_at = until + lease_grace.RECORD_TTL
        registry.write_lease(transaction, lease_grace.LAST_GRACE, lease_grace.OWNER, expires_at)
