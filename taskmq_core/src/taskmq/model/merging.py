"""Combine the answers of several job sources that serve one worker."""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from taskmq.records import QueueStats
from taskmq.transport import Exchange, Reservation

__all__ = ["added_stats", "combined", "remainder"]

COUNTS = ("ready", "delayed", "running", "waiting", "parked", "held", "dead")


def remainder(wanted: Reservation, answer: Exchange) -> Reservation:
    """The part of a reservation that ``answer`` has not filled."""
    taken = Counter(delivery.queue for delivery in answer.deliveries) if wanted.quotas else {}
    quotas = {queue: quota - taken[queue] for queue, quota in wanted.quotas.items()}
    return replace(wanted, limit=wanted.limit - len(answer.deliveries), quotas=quotas)


def combined(one: Exchange, other: Exchange) -> Exchange:
    """Both answers as one, with the settlement statuses of the first."""
    due = [at for at in (one.next_due_at, other.next_due_at) if at is not None]
    waiting = [each for each in (one.waiting_priority, other.waiting_priority) if each is not None]
    return Exchange(
        settled=one.settled,
        deliveries=[*one.deliveries, *other.deliveries],
        dropped=[*one.dropped, *other.dropped],
        readied=[*one.readied, *other.readied],
        next_due_at=min(due, default=None),
        waiting_priority=max(waiting, default=None),
    )


def added_stats(one: QueueStats, other: QueueStats | None) -> QueueStats:
    """The depth of a queue that has two sources."""
    if other is None:
        return one
    oldest = [at for at in (one.oldest_ready_at, other.oldest_ready_at) if at is not None]
    return QueueStats(
        queue=one.queue,
        oldest_ready_at=min(oldest, default=None),
        ready_by_priority=dict(Counter(one.ready_by_priority) + Counter(other.ready_by_priority)),
        **{name: getattr(one, name) + getattr(other, name) for name in COUNTS},
    )
