"""Delete finished jobs that have come due, or postpone those that are still needed.

`taskmq.transport` has the rules. A large workflow's jobs are read once, and a document notes the
answer: its latest end, and one job that keeps it active. The search for a skipped job's dead letter
is bounded, and an undecided job stays, so a long chain goes from its head on.
"""

from __future__ import annotations

import heapq
import sqlite3
from collections.abc import Collection, Iterable
from itertools import islice
from typing import NamedTuple

from taskmq.states import JobState
from taskmq.transport.storage import RECHECK_AFTER
from taskmq.transports._sql_constants import MAX_UNNOTED

from .dependencies import pass_failure
from .rows import json_of, json_of_numbers
from .statements import RETENTION as SQL
from .statements import SETTLE

__all__ = ["drop_notes", "retire"]

BATCH = 1000
"""The due jobs that one step examines, however few it may delete."""


class Due(NamedTuple):
    """A finished job that has come due."""

    due_at: float
    seq: int
    id: str
    workflow: str | None
    state: str
    finished_at: float
    result_ttl: float

    @property
    def is_skipped(self) -> bool:
        return self.state == JobState.SKIPPED

    def recheck_at(self, now: float) -> float:
        """When to look again at a job that is still needed."""
        return now + max(self.result_ttl, RECHECK_AFTER)


def retire(
    connection: sqlite3.Connection, queues: Iterable[str], now: float, limit: int
) -> tuple[int, bool]:
    """Delete up to ``limit`` jobs. Returns their number, and whether another step may find more."""
    size = max(limit, BATCH)
    of_queues = [connection.execute(SQL["due"], (queue, now, size)) for queue in queues]
    due = list(map(Due._make, islice(heapq.merge(*of_queues), size)))
    for cursor in of_queues:
        cursor.close()
    later = _postponements(connection, due, now)
    connection.executemany(SQL["postpone"], [(at, seq) for seq, at in later.items()])
    over = [job for job in due if job.seq not in later][:limit]
    lost = [job.id for job in over if job.state != JobState.SUCCEEDED]
    pass_failure(connection, lost, now)  # a revived job may wait for one
    connection.execute(SETTLE["delete"], (json_of_numbers(job.seq for job in over),))
    is_full = len(due) == size
    if is_full and (skipped := [job.id for job in over if job.is_skipped]):
        connection.execute(SQL["advance"], {"ids": json_of(skipped), "limit": len(skipped) + size})
    return len(over), len(over) < limit and is_full


def drop_notes(connection: sqlite3.Connection, job_ids: Iterable[str]) -> None:
    """Call this for finished jobs that become unfinished."""
    connection.execute(SQL["drop_notes"], (json_of(job_ids),))


def _postponements(connection: sqlite3.Connection, due: list[Due], now: float) -> dict[int, float]:
    """The new due times of the jobs that must stay, by ``seq``."""
    workflows = {job.workflow for job in due if job.workflow is not None}
    ends = {workflow: _end_of(connection, workflow) for workflow in workflows}
    later: dict[int, float] = {}
    for job in due:
        if job.workflow is not None:
            end = ends[job.workflow]
            at = job.recheck_at(now) if end is None else end + job.result_ttl
            if at > now:
                later[job.seq] = at
    if skipped := {job.seq: job for job in due if job.is_skipped and job.seq not in later}:
        later.update(
            (seq, skipped[seq].recheck_at(now)) for seq in _restorable(connection, skipped)
        )
    return later


def _restorable(connection: sqlite3.Connection, seqs: Collection[int]) -> set[int]:
    """Those of these skipped jobs that a replay may restore."""
    search = {"seqs": json_of_numbers(seqs), "limit": len(seqs) + BATCH}
    known = json_of_numbers(seq for (seq,) in connection.execute(SQL["ancestry"], search))
    return {seq for (seq,) in connection.execute(SQL["restorable"], {"seqs": known}) if seq in seqs}


def _end_of(connection: sqlite3.Connection, workflow: str) -> float | None:
    """When a workflow ended; ``None`` while it has an unfinished job or a dead letter."""
    noted = connection.execute(SQL["noted"], (workflow,)).fetchone()
    end, is_active, holds = noted or (0.0, False, False)
    if not holds:
        size, end, active = connection.execute(SQL["survey"], (workflow,)).fetchone()
        is_active = active is not None
        if size > MAX_UNNOTED or noted:
            connection.execute(SQL["delete_with_workflow"])
            connection.execute(SQL["note"], (workflow, repr(end), active))
    return None if is_active else float(end)
