"""Search jobs newest first. See `taskmq.model.scans`."""

from __future__ import annotations

from taskmq.model.scans import WINDOW, JobScan, ScanPage, page_of
from taskmq.states import JobState
from taskmq.transports._sql_constants import DEAD, WAITING

from .database import Database
from .query import get

__all__ = ["scan"]

TOP = 2**63 - 1
FLOOR = "SELECT seq FROM taskmq.jobs WHERE seq < %s::bigint ORDER BY seq DESC LIMIT 1 OFFSET %s"
INDEXED: dict[JobState | None, str] = {
    JobState.FAILED: f"phase <= {DEAD} AND phase = {DEAD}",
    JobState.WAITING: f"phase <= {DEAD} AND phase = {WAITING}",
    JobState.RUNNING: "seq = ANY (ARRAY(SELECT unnest(seqs) FROM taskmq.handouts))",
}
"""States that an index serves, without a window."""


def scan(database: Database, wanted: JobScan) -> ScanPage:
    before, floor = TOP if wanted.before is None else wanted.before, None
    if wanted.state not in INDEXED:
        floor = next((row[0] + 1 for row in database.call(FLOOR, (before, WINDOW))), None)
    conditions = {
        "seq < %s::bigint": before,
        "seq >= %s::bigint": floor,
        "state = %s": None if wanted.state is None else wanted.state.value,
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
    jobs = get(database, [row[1] for row in rows])
    found = [(row[0], job) for row, job in zip(rows, jobs, strict=True) if job is not None]
    if len(rows) > wanted.limit:  # also right if a job was deleted between the two reads
        floor = rows[-1][0]
    return page_of(found, wanted.limit, floor)
