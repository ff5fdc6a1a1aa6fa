"""Search jobs newest first. See `taskmq.model.scans`."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator

from taskmq.model.scans import WINDOW, JobScan, ScanPage, page_of
from taskmq.states import JobState

from .query import get
from .rows import json_of
from .statements import QUERY as SQL

__all__ = ["scan"]

TOP = 2**63 - 1
INDEXED: dict[JobState | None, str] = {
    JobState.RUNNING: "scan_running",
    JobState.FAILED: "scan_dead",
    JobState.WAITING: "scan_waiting",
}


def scan(connection: sqlite3.Connection, wanted: JobScan) -> ScanPage:
    """Read a state's index queue by queue, or else one window of the table."""
    before, floor = TOP if wanted.before is None else wanted.before, None
    sources: list[tuple[str, tuple[str, ...]]]
    if wanted.state in INDEXED:
        names = [name for (name,) in connection.execute(SQL["queues"]).fetchall()]
        sources = [
            (INDEXED[wanted.state], (name,)) for name in names if wanted.queue in (None, name)
        ]
    else:
        sources = [("scan_all", ())]
        lowest = connection.execute(SQL["scan_floor"], (before, WINDOW)).fetchone()
        floor = None if lowest is None else lowest[0] + 1
    given = [("in_window", (floor or 0, before)), *_conditions(wanted)]
    where = " AND ".join(SQL[name] for name, _ in given)
    values = [value for _, of_one in given for value in of_one]
    rows: list[tuple[int, str]] = []
    for source, own in sources:
        sql = f"SELECT seq, id FROM {SQL[source]} AND {where} ORDER BY seq DESC LIMIT ?"  # noqa: S608  # only our own statements
        rows += connection.execute(sql, (*own, *values, wanted.limit + 1)).fetchall()
    rows = sorted(rows, reverse=True)[: wanted.limit + 1]
    jobs = get(connection, [job_id for _, job_id in rows])
    found = [(seq, job) for (seq, _), job in zip(rows, jobs, strict=True) if job is not None]
    if len(rows) > wanted.limit:  # also right if a job was deleted between the two reads
        floor = rows[-1][0]
    return page_of(found, wanted.limit, floor)


def _conditions(wanted: JobScan) -> Iterator[tuple[str, tuple[object, ...]]]:
    if wanted.state is not None and wanted.state not in INDEXED:
        yield "with_state", (json_of([wanted.state.value]),)
    for name, value in (
        ("in_queue", wanted.queue),
        ("of_task", wanted.task),
        ("with_task_part", wanted.task_part),
        ("enqueued_since", wanted.since),
        ("enqueued_until", wanted.until),
    ):
        if value is not None:
            yield name, (value,)
    if wanted.in_workflow:
        yield "in_any_workflow", ()
