"""The order of the jobs of ordered keys. `taskmq.transport` has the rules.

Triggers maintain the table ``ordered_jobs`` and release the first job of a key, so that also
happens when an older program ends a job. They are created with the first ordered job: they need no
new schema version, which older programs would refuse, and cost other stores nothing.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable

import msgspec

from taskmq.jobs.limits import Limit
from taskmq.transports._files import load_blocks

__all__ = ["exported_position", "last", "prepare", "rebuild", "waits_for"]

EXPORT_OFFSET = 1 << 48
"""Greater than any ``seq``."""


def _statements() -> dict[str, str]:
    blocks = load_blocks(__package__, "sql/key_order.sql")
    first, release = blocks.pop("first"), blocks.pop("release")
    firsts = {f"first_of_{row}": first.format(row=row) for row in ("old", "new", "own")}
    return {name: text.format(release=release, **firsts) for name, text in blocks.items()}


SQL = _statements()
SCHEMA = [text for name, text in SQL.items() if name.startswith("create_")]


def prepare(connection: sqlite3.Connection) -> None:
    """Call this before an ordered limit is written."""
    for statement in SCHEMA:
        connection.execute(statement)


def waits_for(connection: sqlite3.Connection, job_id: str) -> str | None:
    """The first job of an ordered job's key; ``None`` if that is the job itself."""
    row = connection.execute(SQL["waits_for"], (job_id,)).fetchone()
    return None if row is None else row[0]


def last(connection: sqlite3.Connection, limit: Limit) -> str | None:
    """The id of the job that an ordered key runs last."""
    prepare(connection)
    row = connection.execute(SQL["last"], (msgspec.json.encode(limit).decode(),)).fetchone()
    return None if row is None else row[0]


def exported_position(connection: sqlite3.Connection, job_id: str) -> int | None:
    """See `taskmq.transport.transfer.JobSnapshot.order_position`."""
    row = connection.execute(SQL["position"], (job_id,)).fetchone()
    return None if row is None else int(row[0]) - EXPORT_OFFSET


def rebuild(connection: sqlite3.Connection, positions: Iterable[tuple[object, ...]]) -> None:
    """Index the jobs of a salvaged store. ``positions`` has the readable positions and ids."""
    if connection.execute(SQL["any_ordered"]).fetchone():
        prepare(connection)
        connection.executemany(SQL["restore_position"], positions)
        connection.execute(SQL["reindex"])
