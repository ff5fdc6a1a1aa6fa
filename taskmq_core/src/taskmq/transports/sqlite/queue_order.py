"""Reschedule a job, and find its position in its queue."""

from __future__ import annotations

from collections import defaultdict
from sqlite3 import Connection

from taskmq.base.validation import PRIORITY_MAX, PRIORITY_MIN
from taskmq.records import JobRecord
from taskmq.states import JobState
from taskmq.transport import MAX_POSITION
from taskmq.transport.rescheduling import stays_due, why_not_movable, with_eta
from taskmq.transports._aging import aged_position

from .gates import refill
from .query import get
from .rows import load, replace_envelope, save
from .statements import QUERY as SQL
from .terminal_states import departures_of, places_of

__all__ = ["position", "reschedule"]


def reschedule(connection: Connection, job_id: str, eta: float, now: float) -> bool:
    """See `taskmq.transport.Rescheduling`."""
    (job,), due_at = get(connection, [job_id]), max(now, eta)
    if job is None or why_not_movable(job, due_at):
        return False
    if stays_due(job, due_at, now):
        return True
    (row,) = load(connection, [places_of(connection, [job_id])[job_id].seq]).values()
    if job.state is JobState.WAITING:
        row.visible_at = due_at
    else:
        row.unpark()
        row.reschedule(due_at, now)
    replace_envelope(connection, row.seq, with_eta(job.envelope, due_at))
    save(connection, [row])
    refill(connection, departures_of([row]), now)
    return True


def position(connection: Connection, job_id: str, now: float, aging: float | None) -> int | None:
    """See `taskmq.transport.QueuePositions`."""
    values = {"id": job_id, "now": now, "most": MAX_POSITION}
    rows = connection.execute(SQL["position"], values).fetchall()
    if not rows or aging is None:
        return int(rows[0][0]) if rows else None
    (job,) = get(connection, [job_id])
    return None if job is None else _aged_position(connection, job, now, aging)


def _aged_position(connection: Connection, job: JobRecord, now: float, aging: float) -> int:
    values = {"queue": job.queue, "now": now, "most": MAX_POSITION}
    rows = connection.execute(SQL["due_jobs"], values).fetchall()
    for priority in range(PRIORITY_MIN, PRIORITY_MAX + 1):
        rows += connection.execute(SQL["ready_line"], {**values, "priority": priority})
    lines, index = defaultdict[int, list[float]](list), MAX_POSITION
    for priority, _, _, job_id, since in sorted(rows):
        if job_id == job.id:
            index = len(lines[priority])
        lines[priority].append(since)
    return aged_position(lines, job.priority, index, now, aging)
