"""Make finished jobs unfinished again: replay dead letters, and revive other lost jobs."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Mapping, Sequence

from taskmq.jobs.envelope import Sealed
from taskmq.states import Event, JobState
from taskmq.transport.revival import REVIVABLE

from . import dependencies, retention
from .rows import DEAD, FINISHED, Row, json_of, json_of_numbers, load, save
from .statements import CASCADES, SETTLE
from .statements import DEPENDENCIES as SQL
from .terminal_states import places_of, replace

__all__ = ["replay", "revive", "unmet"]


def replay(
    connection: sqlite3.Connection,
    job_ids: Sequence[str],
    envelopes: Mapping[str, Sealed],
    now: float,
) -> list[bool]:
    """See `taskmq.transport.DeadLetters.replay`."""
    dead = {row.id: row for row in _rows_in(connection, job_ids, DEAD)}
    for job_id, row in dead.items():
        if job_id in envelopes:
            replace(connection, row, envelopes[job_id])
        row.add_history(Event.REPLAY, now)
        _reset(row)
        row.visible_at = now
        row.move(Event.REPLAY, now)
    _reopen(connection, dead)
    return [dead.pop(job_id, None) is not None for job_id in job_ids]  # a repeated id counts once


def unmet(connection: sqlite3.Connection, job_ids: Sequence[str]) -> list[list[str]]:
    """See `taskmq.transport.revival.Reviving.unmet`."""
    found: dict[str, list[str]] = {job_id: [] for job_id in job_ids}
    for job_id, parent in connection.execute(SQL["unmet"], (json_of(found),)):
        found[job_id].append(parent)
    return [found[job_id] for job_id in job_ids]


def revive(
    connection: sqlite3.Connection,
    job_ids: Sequence[str],
    envelopes: Mapping[str, Sealed],
    now: float,
) -> list[bool]:
    """See `taskmq.transport.revival.Reviving.revive`."""
    rows = _rows_in(connection, job_ids, DEAD, FINISHED)
    lost = {row.id: row for row in rows if row.state in REVIVABLE}
    seqs = [row.seq for row in lost.values()]
    positions = (json_of_numbers(seqs),)
    delegated = {seq for (seq,) in connection.execute(SQL["delegated"], positions)}
    for job_id, row in lost.items():
        if job_id in envelopes:
            replace(connection, row, envelopes[job_id])
        if row.state == JobState.FAILED:
            row.add_history(Event.REPLAY, now)
        if row.seq in delegated:
            row.expires_at = None
        else:
            # An `eta` still holds, but not the delay of a retry.
            row.visible_at = now if row.deliveries else max(row.visible_at, now)
            _reset(row)
        row.move(Event.REVIVE, now)
    connection.execute(SQL["await_again"], positions)
    connection.execute(SQL["recount"], positions)
    _reopen(connection, lost)
    succeeded = [job_id for (job_id,) in connection.execute(SQL["succeeded_parents"], positions)]
    dependencies.propagate_success(connection, succeeded, {}, now)
    dependencies.go_on(connection, seqs, now)
    return [lost.pop(job_id, None) is not None for job_id in job_ids]


def _rows_in(connection: sqlite3.Connection, job_ids: Sequence[str], *phases: int) -> Iterable[Row]:
    places = places_of(connection, job_ids).values()
    return load(connection, [place.seq for place in places if place.phase in phases]).values()


def _reset(row: Row) -> None:
    row.attempt, row.deliveries, row.reclaims, row.yields = 1, 0, 0, 0
    row.started_at = row.worker = row.failure = row.dead_reason = None


def _reopen(connection: sqlite3.Connection, rows: Mapping[str, Row]) -> None:
    """Save jobs that are no longer lost, and make their dependents wait for them again."""
    for row in rows.values():
        row.finished_at, row.cancel_requested = None, 0
    save(connection, rows.values())
    seqs = json_of_numbers(row.seq for row in rows.values())
    connection.execute(SETTLE["clear_revocation"], (seqs,))
    connection.execute(CASCADES["cancel"], (json_of(rows),))
    retention.drop_notes(connection, [*rows, *dependencies.restore(connection, rows)])
