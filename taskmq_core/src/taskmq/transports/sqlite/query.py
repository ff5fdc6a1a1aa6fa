"""Read-only queries for jobs and queues."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from functools import cache
from typing import Any

from taskmq.records import JobFilter, JobRecord, QueueStats
from taskmq.transport.scans import WINDOW
from taskmq.transports._sql_records import held_in_order, job_record

from .key_order import waits_for
from .rows import DEAD, HELD, WAITING, json_of
from .statements import QUERY as SQL

__all__ = ["find", "get", "stats"]


@cache
def _select(with_results: bool, with_envelopes: bool) -> str:
    return SQL["record"].format(with_results=int(with_results), with_envelopes=int(with_envelopes))


def get(
    connection: sqlite3.Connection, job_ids: Sequence[str], *, with_results: bool = True
) -> list[JobRecord | None]:
    """See `taskmq.transport.JobStore.get`."""
    select = _select(with_results, True)
    rows = connection.execute(f"{select} WHERE {SQL['by_id']}", (json_of(job_ids),))
    found = {record.id: record for record in _records(connection, rows.fetchall())}
    return [found.get(job_id) for job_id in job_ids]


def find(connection: sqlite3.Connection, wanted: JobFilter) -> list[JobRecord]:
    """See `taskmq.transport.JobStore.find`."""
    given = list(_conditions(wanted))
    where = " AND ".join(["true", *(SQL[name] for name, _ in given)])
    values = [value for _, of_one in given for value in of_one]
    select = _select(wanted.with_results, wanted.with_envelopes)
    sql = f"{select} WHERE {where} ORDER BY jobs.seq LIMIT ?"
    return _records(connection, connection.execute(sql, (*values, wanted.limit)).fetchall())


def _records(connection: sqlite3.Connection, rows: list[tuple[Any, ...]]) -> list[JobRecord]:
    if not (held := held_in_order(rows)):
        return list(map(job_record, rows))
    firsts = {job_id: waits_for(connection, job_id) for job_id in held}
    return [job_record(row, firsts.get(row[0])) for row in rows]


def _conditions(wanted: JobFilter) -> Iterator[tuple[str, tuple[object, ...]]]:
    """The name of each condition that is given, and its values."""
    if wanted.states:
        yield "with_state", (json_of([state.value for state in wanted.states]),)
    if wanted.ids:
        yield "by_id", (json_of(wanted.ids),)
    if wanted.queue is not None:
        yield "in_queue", (wanted.queue,)
    if wanted.task is not None:
        yield "of_task", (wanted.task,)
    if wanted.key is not None:
        yield "with_key", (wanted.key,)
    if wanted.workflow is not None:
        yield "in_workflow", (wanted.workflow,)
    if wanted.stopping is not None:
        yield "is_stopping" if wanted.stopping else "not_stopping", ()
    if wanted.revoked is not None:
        yield "is_revoked" if wanted.revoked else "not_revoked", ()
    if wanted.after is not None:
        yield "behind", (wanted.after,)
    if wanted.dead is not None:
        yield "dead" if wanted.dead else "not_dead", ()
    if wanted.parked is not None:
        yield "is_parked" if wanted.parked else "not_parked", ()


def stats(
    connection: sqlite3.Connection, queues: Sequence[str] | None, now: float
) -> list[QueueStats]:
    """See `taskmq.transport.JobStore.stats`. All counts come from one snapshot."""
    connection.execute("BEGIN")
    names = queues
    if names is None:
        names = [name for (name,) in connection.execute(SQL["queues"]).fetchall()]
    found = [_stats_of(connection, name, now) for name in sorted(set(names))]
    connection.execute("COMMIT")
    return found


def _stats_of(connection: sqlite3.Connection, queue: str, now: float) -> QueueStats:
    def count(statement: str, *values: object) -> int:
        (number,) = connection.execute(SQL[statement], (queue, *values)).fetchone()
        return int(number)

    by_priority: dict[int, int] = {}
    oldest: list[float] = []
    for statement, values in (("ready", (queue,)), ("due", (queue, now))):
        for priority, number, visible_at in connection.execute(SQL[statement], values).fetchall():
            by_priority[priority] = by_priority.get(priority, 0) + number
            oldest.append(visible_at)
    delayed = count("delayed", now)
    # Without the index, only an import or an earlier version can have stored suspended jobs.
    is_cheap = delayed <= WINDOW or connection.execute(SQL["has_suspended_index"]).fetchone()[0]
    return QueueStats(
        queue=queue,
        ready=sum(by_priority.values()),
        delayed=delayed,
        running=count("running"),
        held=count("count_in_phase", HELD),
        waiting=count("count_in_phase", WAITING),
        parked=count("parked", now),
        suspended=count("suspended", now) if delayed and is_cheap else 0,
        dead=count("count_in_phase", DEAD),
        oldest_ready_at=min(oldest, default=None),
        ready_by_priority=by_priority,
    )
