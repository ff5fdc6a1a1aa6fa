"""Recover the readable jobs of a damaged store.

    python -m taskmq.transports.sqlite.salvage DAMAGED.db NEW.db

The damaged file is only read. Every readable row is copied to a new store. A job whose envelope or
dependencies are lost, and an envelope whose job is lost, become dead letters with the reason
``salvaged``, for a person to review. So nothing runs by mistake or disappears silently.

(``sqlite3 FILE .recover`` does much the same, but Debian's build lacks it.)
"""

from __future__ import annotations

import os
import shutil
import sqlite3
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

from taskmq.base.clock import Clock, SystemClock
from taskmq.errors import ConfigError, MessageError, StoreCorrupt, TaskmqError
from taskmq.jobs.envelope import load

from . import key_order
from .database import Database
from .enqueue import row_of
from .options import Options
from .schema import file_size_by_header
from .shared_database import TABLES
from .statements import ENQUEUE
from .statements import SALVAGE as SQL

__all__ = ["main", "salvage"]

NUMBERED = ("jobs", "envelopes", "patterns", "results", "turns")
OTHERS = tuple(table for table in TABLES if table not in NUMBERED)
BEYOND_EVERY_SEQ = 1 << 48


def salvage(damaged: Path, new: Path, *, clock: Clock) -> dict[str, int]:
    """Copy the readable rows of a damaged store to a new one. Returns the counts by table.

    Raises `ConfigError` if ``damaged`` is missing or ``new`` exists, and `StoreCorrupt` if the
    header or schema is unreadable.
    """
    if not damaged.is_file():
        raise ConfigError(f"{damaged}: there is no such file")
    if new.exists():
        raise ConfigError(f"{new} exists; name a new file")
    with (
        tempfile.TemporaryDirectory(dir=new.absolute().parent) as folder,
        closing(sqlite3.connect(_copy(damaged, Path(folder)))) as source,
    ):
        _check_beginning(source, damaged)
        store = Database(Options(new.absolute()), clock)
        try:
            return store.write(_salvage, source, clock.now())
        finally:
            store.close()


def _copy(damaged: Path, folder: Path) -> Path:
    """A working copy with its log, padded to the size in its header, as SQLite requires."""
    copy = folder / "damaged.db"
    shutil.copyfile(damaged, copy)
    log = damaged.with_name(f"{damaged.name}-wal")
    if log.exists():
        shutil.copyfile(log, folder / "damaged.db-wal")
    size = file_size_by_header(copy)
    if size > copy.stat().st_size:
        os.truncate(copy, size)
    return copy


def _check_beginning(source: sqlite3.Connection, damaged: Path) -> None:
    try:
        source.execute("PRAGMA writable_schema = ON")  # tolerates damage in the schema
        tables = source.execute("SELECT name FROM sqlite_master WHERE name = 'jobs'").fetchall()
    except sqlite3.DatabaseError as error:
        raise StoreCorrupt(f"{damaged}: its header is unreadable ({error})") from error
    if not tables:
        raise StoreCorrupt(
            f"{damaged}: it has no jobs; it is not a taskmq store, or its schema is lost"
        )


def _salvage(
    connection: sqlite3.Connection, source: sqlite3.Connection, now: float
) -> dict[str, int]:
    counts = {}
    for table in (*NUMBERED, *OTHERS):
        columns = [row[1] for row in connection.execute(f"PRAGMA table_info({table})").fetchall()]
        names = ", ".join(columns)
        read = (
            _numbered(source, table, names) if table in NUMBERED else _other(source, table, names)
        )
        insert = f"INSERT OR IGNORE INTO {table} ({names}) VALUES ({', '.join('?' * len(columns))})"  # noqa: S608  # our own names
        counts[table] = sum(connection.execute(insert, row).rowcount for row in read)
    connection.execute(SQL["clear_partial_envelopes"])
    (envelopes,) = connection.execute(SQL["envelopes"]).fetchone()
    _adopt_orphans(connection, now)
    for statement in ("discard_orphans", "discard_patterns", "discard_results", "discard_edges"):
        connection.execute(SQL[statement])
    connection.execute(SQL["dead_letter_empty"], (now,))
    connection.execute(SQL["dead_letter_unlinked"], (now,))
    connection.execute(SQL["fill_empty"])
    connection.execute(SQL["count_pending"])
    connection.execute(SQL["release_held"])
    key_order.rebuild(connection, _other(source, "ordered_jobs", "position, id"))
    counts["envelopes"] = envelopes
    counts["salvaged"] = connection.execute(SQL["count_salvaged"]).fetchone()[0]
    return counts


def _adopt_orphans(connection: sqlite3.Connection, now: float) -> None:
    for seq, data in connection.execute(SQL["orphans"]).fetchall():
        try:
            row = row_of(load(data), seq, token=0, now=now)
        except MessageError:
            continue
        if connection.execute(ENQUEUE["insert_jobs"], row).rowcount:
            connection.execute(SQL["adopt"], (now, seq))


def _numbered(source: sqlite3.Connection, table: str, names: str) -> Iterator[tuple[Any, ...]]:
    """The rows of a table by ``seq``. After a read error, skip ahead by doubling steps."""
    sql = f"SELECT {names} FROM {table} NOT INDEXED WHERE seq > ? ORDER BY seq"  # noqa: S608  # our own names
    position, jump = 0, 1
    while position < BEYOND_EVERY_SEQ:
        try:
            for row in source.execute(sql, (position,)):
                yield row
                position, jump = row[0], 1
            return
        except sqlite3.DatabaseError:
            position, jump = position + jump, jump * 2


def _other(source: sqlite3.Connection, table: str, names: str) -> Iterator[tuple[Any, ...]]:
    """The rows of a table without ``seq``, read from both ends. Some may be repeated."""
    for direction in ("ASC", "DESC"):
        try:
            yield from source.execute(f"SELECT {names} FROM {table} ORDER BY 1 {direction}")  # noqa: S608  # our own names
            return
        except sqlite3.DatabaseError:
            continue


def main(arguments: list[str]) -> int:
    """Run the command. Exit status 0: saved what was readable; 1: failed; 2: usage error."""
    if len(arguments) != 2:
        sys.stderr.write("usage: python -m taskmq.transports.sqlite.salvage DAMAGED.db NEW.db\n")
        return 2
    try:
        counts = salvage(Path(arguments[0]), Path(arguments[1]), clock=SystemClock())
    except TaskmqError as error:
        sys.stderr.write(f"{error}\n")
        return 1
    sys.stdout.write(
        f"{arguments[1]}: {counts['jobs']} jobs, {counts['envelopes']} envelopes, "
        f"{counts['results']} results; {counts['salvaged']} dead letters with reason 'salvaged' "
        "stand for what was incomplete\n"
    )
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
