"""Postpone the leases that may have ended during an outage. See `taskmq.transport.lease_grace`."""

from __future__ import annotations

from sqlite3 import Connection

import msgspec

from taskmq.records import WorkerRecord
from taskmq.transport import lease_grace

from .statements import REGISTRY, RESERVE

__all__ = ["grant_grace"]

_decode_worker = msgspec.json.Decoder(WorkerRecord).decode


def grant_grace(connection: Connection, now: float) -> None:
    """Start a grace period if one is due. Call it before reclaiming."""
    covered = lease_grace.covered_until(_expiry(connection, lease_grace.LAST_GRACE))
    rows = connection.execute(RESERVE["ended_leases"], (covered, now)).fetchall()
    first_ends = dict(sorted(rows, reverse=True))
    ended = [
        lease_grace.EndedLease(at, _decode_worker(record))
        for worker, at in first_ends.items()
        for (record,) in connection.execute(REGISTRY["entry"], (worker,)).fetchall()
    ]
    until = lease_grace.grace_end(ended, _expiry(connection, lease_grace.RECONNECTED), now)
    if until is not None:
        connection.execute(RESERVE["postpone"], {"covered": covered, "until": until})
        record = (lease_grace.LAST_GRACE, lease_grace.OWNER, until + lease_grace.RECORD_TTL)
        connection.execute(REGISTRY["acquire"], (*record, now))


def _expiry(connection: Connection, name: str) -> float:
    row = connection.execute(REGISTRY["lease_end"], (name,)).fetchone()
    return row[0] if row else 0.0
