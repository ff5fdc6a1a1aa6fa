"""Combine the answers of several job sources that serve one worker."""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from taskmq.records import QueueStats

from . import Exchange, Reservation

__all__ = ["added_stats", "combined", "remainder"]

COUNTS = ("ready", "delayed", "running", "waiting", "parked", "suspended", "held", "dead")


def remainder(wanted: Reservation, answer: Exchange) -> Reservation:
    """The part of a reservation that ``answer`` has not filled."""
    taken = Counter(delivery.queue for delivery in answer.deliveries) if wanted.quotas else {}
    quotas = {queue: quota - taken[queue] for queue, quota in wanted.quotas.items()}
    count = len(answer.deliveries)
    free_slots = wanted.free_slots_after(count)
    return replace(wanted, limit=wanted.limit - count, quotas=quotas, free_slots=free_slots)


def combined(first: Exchange, second: Exchange) -> Exchange:
    """Both answers as one, with the settlement statuses of the first."""
    due = [at for at in (first.next_due_at, second.next_due_at) if at is not None]
    waiting = [
        each for each in (first.waiting_priority, second.waiting_priority) if each is not None
    ]
    return Exchange(
        settled=first.settled,
        deliveries=[*first.deliveries, *second.deliveries],
        dropped=[*first.dropped, *second.dropped],
        readied=[*first.readied, *second.readied],
        next_due_at=min(due, default=None),
        waiting_priority=max(waiting, default=None),
        is_throttled=first.is_throttled or second.is_throttled,
    )


def added_stats(first: QueueStats, second: QueueStats | None) -> QueueStats:
    """The depth of a queue that has two sources."""
    if second is None:
        return first
    times = [each.oldest_ready_at for each in (first, second) if each.ready]
    oldest = [] if None in times else [at for at in times if at is not None]
    return QueueStats(
        queue=first.queue,
        oldest_ready_at=min(oldest, default=None),
        ready_by_priority=dict(
            Counter(first.ready_by_priority) + Counter(second.ready_by_priority)
        ),
        **{name: getattr(first, name) + getattr(second, name) for name in COUNTS},
    )
