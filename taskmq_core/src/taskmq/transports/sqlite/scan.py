"""Search jobs newest first. See `taskmq.transport.scans`."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator

from taskmq.states import JobState
from taskmq.transport.scans import WINDOW, JobScan, ScanPage, page_of

from .query import get
from .rows import json_of, json_of_numbers
from .statements import QUERY as SQL

__all__ = ["scan"]

TOP = 2**63 - 1
INDEXED: dict[JobState | None, str] = {
    JobState.RUNNING: "scan_running",
    JobState.FAILED: "scan_dead",
    JobState.WAITING: "scan_waiting",
}


def scan(connection: sqlite3.Connection, wanted: JobScan) -> ScanPage:
    """Read the index of a state or status, or else one window of the table."""
    before, floor = TOP if wanted.before is None else wanted.before, None
    sources: list[tuple[str, tuple[str, ...]]]
    if wanted.state in INDEXED:
        sources = [(INDEXED[wanted.state], (name,)) for name in _queues(connection, wanted)]
    elif (positions := _few_positions(connection, wanted)) is not None:
        sources = [("scan_among", (json_of_numbers(positions),))]
    else:
        sources = [("scan_all", ())]
        lowest = connection.execute(SQL["scan_floor"], (before, WINDOW)).fetchone()
        floor = None if lowest is None else lowest[0] + 1
    given = [("in_window", (floor or 0, before)), *_conditions(wanted)]
    where = " AND ".join(SQL[name] for name, _ in given)
    values = [value for _, of_one in given for value in of_one]
    if wanted.status is not None:
        status = " OR ".join(f"({each})" for each in _status_conditions(wanted))
        where += f" AND ({status.replace(':now', '?')})"
        values += [wanted.now] * status.count(":now")
    rows: list[tuple[int, str]] = []
    for source, own in sources:
        sql = f"SELECT seq, id FROM {SQL[source]} AND {where} ORDER BY seq DESC LIMIT ?"  # noqa: S608  # only our own statements
        rows += connection.execute(sql, (*own, *values, wanted.limit + 1)).fetchall()
    rows = sorted(rows, reverse=True)[: wanted.limit + 1]
    jobs = get(connection, [job_id for _, job_id in rows], with_results=False)
    found = [(seq, job) for (seq, _), job in zip(rows, jobs, strict=True) if job is not None]
    if len(rows) > wanted.limit:  # also right if a job was deleted between the two reads
        floor = rows[-1][0]
    return page_of(found, wanted.limit, floor)


def _queues(connection: sqlite3.Connection, wanted: JobScan) -> list[str]:
    names = [name for (name,) in connection.execute(SQL["queues"]).fetchall()]
    return [name for name in names if wanted.queue in (None, name)]


def _status_conditions(wanted: JobScan) -> list[str]:
    """A job has the status if it meets one of these."""
    names = ("ready", "due") if wanted.status == "ready" else (wanted.status,)
    return [SQL[f"status_{name}"] for name in names]


def _few_positions(connection: sqlite3.Connection, wanted: JobScan) -> list[int] | None:
    """The positions of all jobs with the wanted status, if there are at most `WINDOW`."""
    if wanted.status is None:
        return None
    found: list[int] = []
    for queue in _queues(connection, wanted):
        for condition in _status_conditions(wanted):
            values = {"queue": queue, "now": wanted.now, "limit": WINDOW + 1 - len(found)}
            sql = f"SELECT seq FROM jobs WHERE queue = :queue AND {condition} LIMIT :limit"  # noqa: S608  # only our own conditions
            found += [seq for (seq,) in connection.execute(sql, values).fetchall()]
            if len(found) > WINDOW:
                return None
    return found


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
