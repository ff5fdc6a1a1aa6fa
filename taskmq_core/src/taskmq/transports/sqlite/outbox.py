"""The outbox table in the application's SQLite file.

The first submit creates the table in the caller's transaction, so nothing waits for the caller's
write lock. The file's journal mode and other tables are left as they are.
"""

from __future__ import annotations

import sqlite3
import threading
import time
from collections.abc import Sequence
from contextlib import AbstractContextManager, closing
from pathlib import Path
from typing import Any

from taskmq.base.file_lock import try_lock
from taskmq.transport.outbox_table import WAITING, CommitListener, NewRow, OutboxTable

from . import fork
from .caller import callers_connection
from .errors import translate
from .options import parse

__all__ = ["SqliteOutbox", "open_outbox"]

POLL_INTERVAL = 0.025
"""Seconds between two checks of the file's size and modification time."""
EXISTS = "SELECT 1 FROM sqlite_master WHERE name = 'taskmq_outbox'"
CREATE = (
    """CREATE TABLE taskmq_outbox (
        place INTEGER PRIMARY KEY AUTOINCREMENT,
        channel TEXT NOT NULL,
        batch INTEGER NOT NULL,
        id TEXT NOT NULL,
        workflow TEXT,
        envelope BLOB NOT NULL,
        extras BLOB,
        created_at REAL NOT NULL,
        refused TEXT,
        stored_as TEXT
    )""",
    f"CREATE INDEX taskmq_outbox_waiting ON taskmq_outbox (channel, batch) WHERE {WAITING}",
    "CREATE INDEX taskmq_outbox_id ON taskmq_outbox (id)",
)
NEXT_BATCH = "SELECT coalesce(max(seq), 0) + 1 FROM sqlite_sequence WHERE name = 'taskmq_outbox'"
"""A batch number is never used twice, so a slow relay cannot delete a newer batch."""
HAS = "SELECT 1 FROM taskmq_outbox WHERE channel = ? AND id = ?"
INSERT = """
INSERT INTO taskmq_outbox (channel, batch, created_at, id, workflow, envelope, extras)
VALUES (?, ?, ?, ?, ?, ?, ?)
"""


class SqliteOutbox(OutboxTable):
    """Each statement opens its own connection. A missing file or table is an empty outbox."""

    def __init__(self, url: str, channel: str) -> None:
        super().__init__("taskmq_outbox", channel)
        self._options = parse(url)
        self._connected = threading.Lock()
        fork.watch(self)

    def insert(self, rows: Sequence[NewRow], now: float, connection: object) -> int:
        with callers_connection(connection, self._options.path, "outbox") as caller:
            if not caller.execute(EXISTS).fetchall():
                for statement in CREATE:
                    caller.execute(statement)
            [(batch,)] = caller.execute(NEXT_BATCH).fetchall()
            caller.executemany(INSERT, [(self._channel, batch, now, *row) for row in rows])
            return int(batch)

    def ids_within(self, connection: object, job_ids: Sequence[str]) -> set[str]:
        with callers_connection(connection, self._options.path, "outbox") as caller:
            if not caller.execute(EXISTS).fetchall():
                return set()
            return {one for one in job_ids if caller.execute(HAS, (self._channel, one)).fetchall()}

    def relay_lock(self) -> AbstractContextManager[bool]:
        path = self._options.path
        return try_lock(f"{path}-outbox.lock", f"outbox {path}")

    def listen(self) -> CommitListener:
        return _FileListener(self._options.path)

    def create(self, *, check_only: bool = False) -> bool:
        return False

    def close(self) -> None:
        pass

    def _execute(self, statement: str, values: Sequence[object]) -> list[tuple[Any, ...]]:
        path, timeout = self._options.path, self._options.busy_timeout
        if not path.exists():
            return []
        try:
            with (
                self._connected,
                closing(sqlite3.connect(path, timeout=timeout, isolation_level=None)) as connection,
            ):
                return connection.execute(statement, values).fetchall()
        except sqlite3.Error as error:
            if "no such table" in str(error):
                return []
            raise translate(error, path) from error

    # -- fork.ForkAware: a child must not inherit an open connection ---------------------------

    def before_fork(self) -> None:
        self._connected.acquire()

    def after_fork_in_parent(self) -> None:
        self._connected.release()

    def after_fork_in_child(self) -> None:
        self._connected = threading.Lock()


class _FileListener:
    """Detects commits by the size and modification time of the file and its write-ahead log."""

    def __init__(self, path: Path) -> None:
        self._paths = (path, path.with_name(f"{path.name}-wal"))
        self._woken = threading.Event()
        self._seen = self._stamps()
        self._just_changed = False

    def clear(self) -> None:
        self._woken.clear()
        before, self._seen = self._seen, self._stamps()
        self._just_changed = before != self._seen

    def wait(self, timeout: float | None) -> bool:
        deadline = float("inf") if timeout is None else time.monotonic() + timeout
        while not self._woken.wait(POLL_INTERVAL):
            # A commit becomes visible shortly after its write, so a change wakes twice.
            if self._just_changed or self._stamps() != self._seen:
                return True
            if time.monotonic() >= deadline:
                return False
        return True

    def wake(self) -> None:
        self._woken.set()

    def close(self) -> None:
        self.wake()

    def _stamps(self) -> list[tuple[int, int] | None]:
        return [_stamp(path) for path in self._paths]


def _stamp(path: Path) -> tuple[int, int] | None:
    try:
        found = path.stat()
    except OSError:
        return None
    return (found.st_size, found.st_mtime_ns) if found.st_size else None  # readers make empty logs


open_outbox = SqliteOutbox
