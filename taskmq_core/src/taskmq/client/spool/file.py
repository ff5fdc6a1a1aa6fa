"""The spool's SQLite file, which holds batches of jobs in submission order.

Each operation opens its own connection, so threads and forked processes share only the file. A
batch is on disk when `SpoolFile.put` returns.
"""

from __future__ import annotations

import os
import sqlite3
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from taskmq.base.file_lock import try_lock
from taskmq.errors import (
    SchemaMismatch,
    StoreCorrupt,
    StoreFull,
    TransportError,
    TransportUnavailable,
)
from taskmq.jobs.documents import DocumentChange
from taskmq.jobs.envelope import Sealed, load
from taskmq.jobs.limits import Capacity

__all__ = ["Batch", "Refused", "SpoolFile"]

APPLICATION_ID, VERSION = 0x746D7173, 1  # "tmqs"
BUSY_TIMEOUT = 5.0
"""Seconds to wait for another process that writes."""
TABLES = """
CREATE TABLE jobs (
    place INTEGER PRIMARY KEY AUTOINCREMENT,
    batch INTEGER NOT NULL,
    id TEXT NOT NULL UNIQUE,
    envelope BLOB NOT NULL,
    capacity BLOB,
    spooled_at REAL NOT NULL,
    refused TEXT
)
"""
WAITS = "refused IS NULL AND spooled_at >= 0"
"""A negative time marks a forwarded job that could not be deleted; see `SpoolFile.remove`."""
DELETE_MARKED = (
    "DELETE FROM jobs WHERE spooled_at < 0 AND place < "  # noqa: S608  # a constant
    f"coalesce((SELECT place FROM jobs WHERE {WAITS} ORDER BY place LIMIT 1), 1 << 62)"
)
"""Only up to the first waiting job, so that it does not read the backlog."""
OF_BATCH = "id = ? AND batch = ? AND refused IS NULL"
"""Selects one of `_rows_of`. Only ``id`` and ``place`` have an index."""


@dataclass(frozen=True)
class Batch:
    """Jobs that were submitted together: they are stored together, or not at all."""

    number: int
    jobs: tuple[Sealed, ...]
    documents: tuple[DocumentChange, ...] = ()
    """A workflow's plan, in the outbox. It is written before the jobs."""

    @property
    def queues(self) -> frozenset[str]:
        return frozenset(job.envelope.queue for job in self.jobs)


@dataclass(frozen=True)
class Refused:
    """A job that the store rejected, and why."""

    job_id: str
    task: str
    queue: str
    spooled_at: float
    reason: str
    envelope: bytes = field(default=b"", repr=False, compare=False)


class SpoolFile:
    """A spool file. Methods raise `TransportUnavailable` for I/O errors, `StoreFull` if the disk is
    full, and `StoreCorrupt` if the file is not a spool."""

    def __init__(self, path: str) -> None:
        self.path = Path(path).absolute()

    def put(self, jobs: Sequence[Sealed]) -> None:
        """Store a batch. Jobs that are already spooled are left unchanged."""
        now = time.time()
        with self._open(write=True) as connection:
            connection.execute(DELETE_MARKED)
            ids = [(each.envelope.id,) for each in jobs]
            connection.executemany("DELETE FROM jobs WHERE id = ? AND spooled_at < 0", ids)
            # No batch's number is above the places of its jobs, which `batches` relies on.
            (last,) = connection.execute("SELECT coalesce(max(place), 0) FROM jobs").fetchone()
            connection.executemany(
                "INSERT OR IGNORE INTO jobs (batch, id, envelope, capacity, spooled_at) "
                "VALUES (?, ?, ?, ?, ?)",
                [(last + 1, each.envelope.id, each.data, _packed(each), now) for each in jobs],
            )

    def batches(self, after: int, jobs: int) -> list[Batch]:
        """The next whole batches after number ``after``, about ``jobs`` jobs in all."""
        if not self.exists:
            return []
        query = (
            f"SELECT batch, envelope, capacity FROM jobs WHERE {WAITS} "  # noqa: S608  # a constant
            "AND place > ?1 AND batch > ?1 ORDER BY place"
        )
        found: dict[int, list[Sealed]] = {}
        with self._open() as connection, closing(connection.execute(query, (after,))) as rows:
            for count, (number, envelope, capacity) in enumerate(rows):
                if count >= jobs and number not in found:
                    break
                found.setdefault(number, []).append(_sealed(envelope, capacity))
        return [Batch(number, tuple(jobs)) for number, jobs in found.items()]

    def remove(self, batches: Iterable[Batch]) -> None:
        """Delete batches that have been forwarded.

        Deleting needs room for SQLite's journal. On a full disk the rows are marked instead, and a
        later write deletes them. The mark overwrites a value with one of the same size, so it needs
        no room, and a crash cannot damage the file although there is no journal.
        """
        rows = _rows_of(batches)
        try:
            with self._open(write=True) as connection:
                connection.executemany(f"DELETE FROM jobs WHERE {OF_BATCH}", rows)  # noqa: S608  # a constant
                connection.execute(DELETE_MARKED)
        except (StoreFull, TransportUnavailable):  # SQLite reports a quota as an I/O error
            with self._open(write=True, journal="MEMORY") as connection:
                connection.executemany(
                    f"UPDATE jobs SET spooled_at = -abs(spooled_at) WHERE {OF_BATCH}",  # noqa: S608  # a constant
                    rows,
                )

    def refuse(self, batch: Batch, reason: str) -> None:
        """Mark a batch as rejected by the store. It is kept for an operator to resolve."""
        with self._open(write=True) as connection:
            connection.executemany(
                f"UPDATE jobs SET refused = ? WHERE {OF_BATCH}",  # noqa: S608  # a constant
                [(reason, *row) for row in _rows_of([batch])],
            )

    def reconsider(self) -> int:
        """Queue the rejected jobs again. Return the count."""
        return self._change("UPDATE jobs SET refused = NULL WHERE refused IS NOT NULL")

    def discard(self, job_ids: Sequence[str]) -> int:
        """Delete jobs; how many there were."""
        marks = ", ".join("?" * len(job_ids))
        return self._change(f"DELETE FROM jobs WHERE id IN ({marks})", *job_ids)  # noqa: S608  # question marks

    def holds_any(self, job_ids: Sequence[str]) -> bool:
        """Whether any of these jobs is waiting in the spool."""
        if not self.exists or not job_ids:
            return False
        marks = ", ".join("?" * len(job_ids))
        query = f"SELECT 1 FROM jobs WHERE {WAITS} AND id IN ({marks}) LIMIT 1"  # noqa: S608  # question marks
        with self._open() as connection:
            return connection.execute(query, job_ids).fetchone() is not None

    def waiting(self) -> int:
        """The number of waiting jobs, excluding refused ones."""
        if not self.exists:
            return 0
        with self._open() as connection:
            query = f"SELECT count(*) FROM jobs WHERE {WAITS}"  # noqa: S608  # a constant
            return int(connection.execute(query).fetchone()[0])

    def refused(self) -> list[Refused]:
        if not self.exists:
            return []
        with self._open() as connection:
            rows = connection.execute(
                "SELECT envelope, spooled_at, refused FROM jobs WHERE refused IS NOT NULL "
                "ORDER BY place"
            ).fetchall()
        envelopes = [load(row[0]) for row in rows]
        return [
            Refused(job.id, job.task, job.queue, at, reason, data)
            for job, (data, at, reason) in zip(envelopes, rows, strict=True)
        ]

    @property
    def exists(self) -> bool:
        return self.path.exists()

    def forwarding(self) -> AbstractContextManager[bool]:
        """Try to take the forwarding lock; yield whether it was taken. One process forwards at a
        time, to preserve order."""
        return try_lock(f"{self.path}.lock", f"spool {self.path}")

    def _change(self, statement: str, *values: str) -> int:
        if not self.exists:
            return 0
        with self._open(write=True) as connection:
            return connection.execute(statement, values).rowcount

    @contextmanager
    def _open(
        self, *, write: bool = False, journal: str = "DELETE"
    ) -> Iterator[sqlite3.Connection]:
        """One transaction."""
        try:
            with closing(self._connect()) as connection:
                connection.execute(f"PRAGMA journal_mode = {journal}")
                connection.execute("BEGIN IMMEDIATE" if write else "BEGIN")
                yield connection
                connection.execute("COMMIT")
        except sqlite3.Error as error:
            raise self._translated(error) from error
        except OSError as error:
            raise TransportUnavailable(f"spool {self.path}: {error.strerror}") from error

    def _connect(self) -> sqlite3.Connection:
        if not self.exists:  # owner-only, because it holds job arguments
            os.close(os.open(self.path, os.O_RDWR | os.O_CREAT, 0o600))
        connection = sqlite3.connect(self.path, timeout=BUSY_TIMEOUT, isolation_level=None)
        try:
            connection.execute("PRAGMA synchronous = EXTRA")
            self._prepare(connection)
        except BaseException:
            connection.close()
            raise
        return connection

    def _prepare(self, connection: sqlite3.Connection) -> None:
        if self._version(connection) == (APPLICATION_ID, VERSION):
            return
        connection.execute("BEGIN IMMEDIATE")
        found = self._version(connection)
        if found == (0, 0) and not connection.execute("SELECT 1 FROM sqlite_master").fetchone():
            connection.execute(TABLES)
            connection.execute(f"PRAGMA application_id = {APPLICATION_ID}")
            connection.execute(f"PRAGMA user_version = {VERSION}")
        elif found[0] == APPLICATION_ID and found[1] > VERSION:
            raise SchemaMismatch(
                f"spool {self.path} has format version {found[1]}, this taskmq knows {VERSION}: "
                "upgrade taskmq here"
            )
        elif found != (APPLICATION_ID, VERSION):
            raise StoreCorrupt(
                f"spool {self.path} is not a taskmq spool file: set spool to a different path"
            )
        connection.execute("COMMIT")

    def _version(self, connection: sqlite3.Connection) -> tuple[int, int]:
        (mark,) = connection.execute("PRAGMA application_id").fetchone()
        (version,) = connection.execute("PRAGMA user_version").fetchone()
        return mark, version

    def _translated(self, error: sqlite3.Error) -> TransportError:
        text = str(error)
        if "full" in text:
            return StoreFull(f"spool {self.path}: {text}")
        if "not a database" in text or "malformed" in text:
            return StoreCorrupt(
                f"spool {self.path}: {text}; move the file aside to start a new spool"
            )
        return TransportUnavailable(f"spool {self.path}: {text}")


def _rows_of(batches: Iterable[Batch]) -> list[tuple[str, int]]:
    return [(job.envelope.id, batch.number) for batch in batches for job in batch.jobs]


def _packed(job: Sealed) -> bytes | None:
    return None if job.capacity is None else msgspec.json.encode(job.capacity)


def _sealed(envelope: bytes, capacity: bytes | None) -> Sealed:
    room = None if capacity is None else msgspec.json.decode(capacity, type=Capacity)
    return Sealed(load(envelope), envelope, room)
