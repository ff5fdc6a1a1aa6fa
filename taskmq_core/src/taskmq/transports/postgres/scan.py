"""Search jobs newest first. See `taskmq.transport.scans`."""

from __future__ import annotations

from taskmq.states import JobState
from taskmq.transport.scans import WINDOW, JobScan, QueueStatus, ScanPage, page_of
from taskmq.transports._sql_constants import DEAD, DELAYED, HELD, READY, WAITING

from .database import Database
from .query import get
from .wire import numbers

__all__ = ["scan"]

TOP = 2**63 - 1
FLOOR = "SELECT seq FROM taskmq.jobs WHERE seq < %s::bigint ORDER BY seq DESC LIMIT 1 OFFSET %s"
INDEXED: dict[JobState | None, str] = {
    JobState.FAILED: f"phase <= {DEAD} AND phase = {DEAD}",
    JobState.WAITING: f"phase <= {DEAD} AND phase = {WAITING}",
    JobState.RUNNING: "seq = ANY (ARRAY(SELECT unnest(seqs) FROM taskmq.handouts))",
}
"""States that an index serves, without a window."""
SUSPENDED = "state = 'QUEUED' AND deliveries >= attempt + reclaims"
NOT_DUE = f"phase = {DELAYED} AND visible_at > %s::float8"
STATUSES: dict[QueueStatus, str] = {
    "ready": f"(phase = {READY} OR phase = {DELAYED} AND visible_at <= %s::float8)",
    "delayed": f"{NOT_DUE} AND park_until IS NULL AND NOT ({SUSPENDED})",
    "parked": f"{NOT_DUE} AND park_until IS NOT NULL",
    "suspended": f"{NOT_DUE} AND park_until IS NULL AND {SUSPENDED}",
    "held": f"phase <= {DEAD} AND phase = {HELD} AND %s::float8 IS NOT NULL",
}
"""The condition of each status. Its parameter is the current time."""


def scan(database: Database, wanted: JobScan) -> ScanPage:
    before, floor = TOP if wanted.before is None else wanted.before, None
    positions = _few_positions(database, wanted)
    if wanted.state not in INDEXED and positions is None:
        floor = next((row[0] + 1 for row in database.call(FLOOR, (before, WINDOW))), None)
    conditions = {
        "seq < %s::bigint": before,
        "seq >= %s::bigint": floor,
        "state = %s": None if wanted.state is None else wanted.state.value,
        "seq = ANY (%s::bigint[])": None if positions is None else numbers(positions),
        **({} if wanted.status is None else {STATUSES[wanted.status]: wanted.now}),
        "queue = %s": wanted.queue,
        "task = %s": wanted.task,
        "strpos(lower(task), lower(%s::text)) > 0": wanted.task_part,
        "enqueued_at >= %s::float8": wanted.since,
        "enqueued_at < %s::float8": wanted.until,
    }
    given = {condition: value for condition, value in conditions.items() if value is not None}
    member = "workflow IS NOT NULL" if wanted.in_workflow else "true"
    where = " AND ".join([INDEXED.get(wanted.state, "true"), member, *given])
    query = f"SELECT seq, id FROM taskmq.jobs WHERE {where} ORDER BY seq DESC LIMIT %s"  # noqa: S608  # only our own conditions
    rows = list(database.call(query, (*given.values(), wanted.limit + 1)))
    jobs = get(database, [row[1] for row in rows], with_results=False)
    found = [(row[0], job) for row, job in zip(rows, jobs, strict=True) if job is not None]
    if len(rows) > wanted.limit:  # also right if a job was deleted between the two reads
        floor = rows[-1][0]
    return page_of(found, wanted.limit, floor)


def _few_positions(database: Database, wanted: JobScan) -> list[int] | None:
    """The positions of all jobs with the wanted status, if there are at most `WINDOW`."""
    if wanted.status is None:
        return None
    where = f"{STATUSES[wanted.status]} AND queue = coalesce(%s::text, queue)"
    query = f"SELECT seq FROM taskmq.jobs WHERE {where} LIMIT {WINDOW + 1}"  # noqa: S608  # only our own conditions
    positions = [row[0] for row in database.call(query, (wanted.now, wanted.queue))]
    return positions if len(positions) <= WINDOW else None
