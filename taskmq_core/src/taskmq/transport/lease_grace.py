"""The grace period, in which live workers renew the leases that ended during an outage.

A store cannot tell a dead worker from one that could not reach it. So before it reclaims, it
postpones the ended leases if either of these suggests an outage:

- Nobody found the lease when it ended, although idle workers wake up for that.
- A worker has just started or reconnected, and holds the named lease `RECONNECTED`.

A lease is postponed only once: the store records the end of the last grace period, and reclaims
the leases that end by then. Workers that crash in a loop therefore cannot put a reclaim off.

Only leases of registered workers that ask for it (`META_KEY`) start a grace period. The same rule
is in Redis's ``grace.lua`` and ``postgres/sql/functions/sweep.sql``.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from taskmq.records import WorkerRecord

__all__ = [
    "LAST_GRACE",
    "META_KEY",
    "OWNER",
    "RECONNECTED",
    "RECORD_TTL",
    "EndedLease",
    "covered_until",
    "grace_end",
    "grace_period",
]

META_KEY = "lease_grace"
"""The key in `WorkerRecord.meta` of the grace period that the worker asks for, in seconds."""
RECONNECTED, LAST_GRACE = "taskmq:reconnected", "taskmq:last-grace"
"""Named leases. The second expires `RECORD_TTL` after the end of the last grace period."""
OWNER = "taskmq"
"""The owner of both named leases, so that any worker can renew them."""
RECORD_TTL = 30 * 86400.0
ROUNDING = 0.001
MAX_PERIOD = 20.0
"""Enough for a holder's call to time out, and for its longest reconnect backoff."""
ON_TIME = 0.5
"""A lease that is found within this many seconds of its end was found on time."""


class EndedLease(NamedTuple):
    ended_at: float
    holder: WorkerRecord


def grace_period(lease: float) -> float:
    """The seconds that the holder of such a lease gets after an outage."""
    return min(lease / 2, MAX_PERIOD)


def covered_until(record_expires_at: float) -> float:
    """Leases that end by this time have had their grace period. Takes `LAST_GRACE`'s expiry."""
    return record_expires_at - RECORD_TTL + ROUNDING


def grace_end(ended: Iterable[EndedLease], reconnected_until: float, now: float) -> float | None:
    """When the grace period for these leases ends; ``None`` if they are to be reclaimed now."""
    asking = [each for each in ended if META_KEY in each.holder.meta]
    if not asking:
        return None
    period: float = max(each.holder.meta[META_KEY] for each in asking)
    if now - min(each.ended_at for each in asking) > min(ON_TIME, period / 4):
        return now + period
    return reconnected_until if reconnected_until > now else None
