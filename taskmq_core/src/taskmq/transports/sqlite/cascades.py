"""Pass a failure through a large workflow in several short transactions.

The transaction of the failure only records the lost job, as a document of the kind ``cascade``. Its
dependents are then read without the write lock, and skipped slice by slice. Each slice records the
jobs whose own dependents still wait, so any maintenance can continue after a crash.

``cascade.workflow`` records a job whose fail-fast workflow is still to be revoked. That comes last,
because the job's dependents must be skipped, not revoked. Until then, a reservation revokes the
members that it meets.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence

from taskmq.base.clock import Clock
from taskmq.base.slices import pages_of

from . import dependencies
from .database import Database
from .rows import json_of
from .statements import CASCADES as SQL
from .statements import DOCUMENTS
from .terminal_states import revocable_members, revoke_failed_members

__all__ = ["SLICE", "finish"]

SLICE = 2000
JOBS, WORKFLOWS = "cascade", "cascade.workflow"

Record = tuple[str, bytes, str]
"""A lost job's id, its workflow if that is to be revoked, and the document's revision."""


def finish(database: Database, clock: Clock) -> None:
    """Finish every cascade. Raises `TransportError`."""
    while True:
        if records := database.read(_pending, JOBS, SLICE):
            _skip_dependents(database, records, clock)
        elif records := database.read(_pending, WORKFLOWS, 1):
            _revoke_workflow(database, records, clock)
        else:
            return


def _skip_dependents(database: Database, records: list[Record], clock: Clock) -> None:
    for page in pages_of(database.read(_reach, records), SLICE):
        if not database.write_slice(_skip, records, page, clock.now()):
            return
    database.write(_delete, JOBS, records)


def _revoke_workflow(database: Database, records: list[Record], clock: Clock) -> None:
    for page in pages_of(database.read(revocable_members, records[0][1].decode()), SLICE):
        if not database.write_slice(_revoke, records, page, clock.now()):
            return
    database.write(_delete, WORKFLOWS, records)


def _pending(connection: sqlite3.Connection, kind: str, limit: int) -> list[Record]:
    return connection.execute(SQL["pending"], (kind, limit)).fetchall()


def _reach(connection: sqlite3.Connection, records: list[Record]) -> list[str]:
    values = {"ids": json_of(record[0] for record in records), "limit": -1}
    return [job_id for (job_id,) in connection.execute(SQL["reach"], values)][len(records) :]


def _skip(
    connection: sqlite3.Connection, records: list[Record], ids: Sequence[str], now: float
) -> bool:
    """Returns false, and skips nothing, if a replay has changed what is to be skipped."""
    if _drop_replayed(connection, JOBS, records):
        return False
    skipped = connection.execute(SQL["skip"], {"now": now, "ids": json_of(ids)}).fetchall()
    dependencies.defer_failure(connection, [job_id for (job_id,) in skipped], now)
    return True


def _revoke(
    connection: sqlite3.Connection, records: list[Record], ids: Sequence[str], now: float
) -> bool:
    if _drop_replayed(connection, WORKFLOWS, records):
        return False
    revoke_failed_members(connection, ids, now)
    return True


def _drop_replayed(connection: sqlite3.Connection, kind: str, records: list[Record]) -> bool:
    """Delete the records of the jobs that are no longer lost. Returns whether there were any."""
    names = json_of(record[0] for record in records)
    replayed = {job_id for (job_id,) in connection.execute(SQL["replayed"], (names, kind))}
    _delete(connection, kind, [record for record in records if record[0] in replayed])
    return bool(replayed)


def _delete(connection: sqlite3.Connection, kind: str, records: list[Record]) -> None:
    """A job that has failed again meanwhile has another revision, and keeps its record."""
    connection.executemany(DOCUMENTS["delete"], [(kind, name, at) for name, _, at in records])
