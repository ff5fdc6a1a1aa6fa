"""Reschedule a job, and find its position in its queue."""

from __future__ import annotations

import msgspec

from taskmq.transport import MAX_POSITION
from taskmq.transport.rescheduling import with_eta
from taskmq.transports._aging import aged_position
from taskmq.transports._files import load_blocks

from .database import Database
from .query import get

__all__ = ["position", "reschedule"]

SQL = load_blocks(__package__, "sql/position.sql")
RESCHEDULE = "SELECT taskmq.reschedule(%s::float8, %s::text, %s::float8, %s::bytea, %s::bytea)"


def reschedule(database: Database, job_id: str, eta: float, now: float | None) -> bool:
    """See `taskmq.transport.Rescheduling`."""
    (job,) = get(database, [job_id])
    if job is None:
        return False
    values = (now, job_id, eta, job.envelope, with_eta(job.envelope, eta))
    return bool(database.call(RESCHEDULE, values)[0][0])


def position(database: Database, job_id: str, now: float | None, aging: float | None) -> int | None:
    """See `taskmq.transport.QueuePositions`. Without a stored function, it needs no migration."""
    if aging is not None:
        return _aged_position(database, job_id, now, aging)
    rows = database.call(SQL["position"], (job_id, now, MAX_POSITION))
    return int(rows[0][0]) if rows else None


def _aged_position(database: Database, job_id: str, now: float | None, aging: float) -> int | None:
    rows = database.call(SQL["lines"], (job_id, now, MAX_POSITION))
    lines = {row[0]: msgspec.json.decode(row[1], type=list[float]) for row in rows}
    for priority, _, server_now, index in rows:
        if index is not None:
            return aged_position(lines, priority, index, server_now, aging)
    return None
