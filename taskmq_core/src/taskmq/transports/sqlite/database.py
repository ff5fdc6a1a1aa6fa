"""Manage the write and read connections to one file, across threads and forks.

Reads have a connection of their own, so that they never wait for a transaction of this process; in
SQLite's write-ahead log they do not wait for those of others either.
"""

from __future__ import annotations

import contextlib
import os
import sqlite3
import threading
import time
import weakref
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Concatenate, ParamSpec, TypeVar

from taskmq.base.clock import Clock
from taskmq.base.first_use import SetupLock
from taskmq.errors import ConfigError, TransportError, TransportUnavailable

from . import fork, schema
from .errors import breaks_connection, is_busy, translate
from .options import Options
from .shared_database import prefixed

__all__ = ["Database"]

P = ParamSpec("P")
R = TypeVar("R")
Work = Callable[Concatenate[sqlite3.Connection, P], R]

CACHED_STATEMENTS = 256
SYNC_BYTES = 8 << 20
"""How much is written to the log between two syncs of the file."""
LOG_LIMIT_BYTES = 32 << 20
SETTINGS = (
    "PRAGMA cache_size = -8000",  # KiB
    "PRAGMA temp_store = MEMORY",
    f"PRAGMA journal_size_limit = {LOG_LIMIT_BYTES}",  # truncated to this when the log restarts
)
FIRST_PAUSE, LONGEST_PAUSE = 0.000_1, 0.001
SECONDS_BETWEEN_FILE_CHECKS = 1.0
SECONDS_FOR_OTHER_THREADS = 10.0
MILLISECONDS_FOR_READERS = 500

_creating = SetupLock()
_abandoned: list[sqlite3.Connection] = []
"""The connections inherited by a child that was forked in C. They are kept forever, because closing
one, as the garbage collector would, releases the parent's locks."""


class Database:
    """A file and the connections of this process to it. Safe for threads; see `fork` for forks.

    Opening it creates the file or brings its schema up to date. Raises `ConfigError`,
    `StoreCorrupt`, `SchemaMismatch` or `TransportUnavailable`.
    """

    def __init__(self, options: Options, clock: Clock) -> None:
        if sqlite3.sqlite_version_info < (3, 35):
            raise ConfigError(
                f"this Python has SQLite {sqlite3.sqlite_version}; taskmq needs 3.35 or later"
            )
        self.path = options.path
        self._busy_timeout = options.busy_timeout
        self._usual_mode = options.synchronous
        self._submit_mode = "full" if options.syncs_submits else options.synchronous
        self._log_checked_at = 0.0
        self._writer = _Slot(options, clock, "PRAGMA busy_timeout = 0")  # see _execute
        self._reader = _Slot(options, clock, "PRAGMA query_only = ON")
        fork.watch(self)
        # Also at the interpreter's exit, so that the log is written back and removed.
        self._finalizer = weakref.finalize(self, _close_all, (self._writer, self._reader))
        self._writer.run(_no_op)

    @property
    def is_shared(self) -> bool:
        """Whether the file is an application's database; see `shared_database`."""
        return self._writer.is_shared

    @property
    def log_path(self) -> Path:
        """The write-ahead log: it changes with every commit of any process."""
        return self.path.with_name(self.path.name + "-wal")

    def write(self, work: Work[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run ``work`` in one transaction: all of it is stored, or nothing.

        Raises a `taskmq.errors.TransportError`; the connection is usable again afterwards.
        """
        result: R = self._write(self._usual_mode, _in_transaction, work, *args, **kwargs)
        return result

    def write_synced(self, work: Work[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """`write` a caller's request. It is on disk on return, with all earlier transactions,
        unless the URL says otherwise."""
        result: R = self._write(self._submit_mode, _in_transaction, work, *args, **kwargs)
        return result

    def _write(self, mode: str, run: Callable[..., R], /, *args: object, **kwargs: object) -> R:
        writer = self._writer
        result = writer.run(writer.in_mode, mode, run, self._busy_timeout, *args, **kwargs)
        if writer.checked_at != self._log_checked_at:
            self._bound_log()
        return result

    def write_slice(self, work: Work[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """`write` one of a series of transactions."""
        self.yield_to_writers()
        return self.write(work, *args, **kwargs)

    def yield_to_writers(self) -> None:
        """Let waiting writers get the lock before the next transaction of a series."""
        time.sleep(2 * LONGEST_PAUSE)

    def change(self, statement: str, values: Sequence[object]) -> int:
        """Run one statement as its own transaction, and return the number of changed rows.

        Locking, durability and errors are those of `write_synced`. It saves three SQLite calls.
        """
        return self._write(self._submit_mode, _execute, statement, values).rowcount

    def read(self, work: Work[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run the read-only ``work``. Each of its statements sees a consistent snapshot."""
        return self._reader.run(work, *args, **kwargs)

    def version(self) -> tuple[int, int]:
        """A value that changes with every commit of any process. Needs no I/O."""
        return self._reader.run(self._version_now)

    def close(self) -> None:
        """Close the connections. Closing twice is allowed."""
        self._finalizer()

    def _bound_log(self) -> None:
        """Force a restart of an oversized log.

        SQLite restarts it only after a checkpoint with no readers. With busy processes there is
        always a reader, and the log would grow forever.
        """
        self._log_checked_at = self._writer.checked_at  # as often as the file is checked
        with contextlib.suppress(OSError, TransportError):  # retried at the next check
            if self.log_path.stat().st_size > LOG_LIMIT_BYTES:
                self._writer.run(_restart_log)

    def _version_now(self, connection: sqlite3.Connection) -> tuple[int, int]:
        (version,) = connection.execute("PRAGMA data_version").fetchone()
        return self._reader.generation, version  # versions of two connections do not compare

    # -- fork.ForkAware ----------------------------------------------------------------------

    def before_fork(self) -> None:
        for slot in (self._writer, self._reader):
            slot.freeze()

    def after_fork_in_parent(self) -> None:
        for slot in (self._writer, self._reader):
            slot.thaw()

    def after_fork_in_child(self) -> None:
        for slot in (self._writer, self._reader):
            slot.reset_after_fork()


class _Slot:
    """One lazily opened connection and its lock."""

    def __init__(self, options: Options, clock: Clock, *settings: str) -> None:
        self._options = options
        self._settings = settings
        self._clock = clock
        self._lock = threading.Lock()
        self._frozen = False
        self._closed = False
        self._connection: sqlite3.Connection | None = None
        self._mode = options.synchronous
        self.generation = 0
        self.is_shared = False
        self._file: tuple[int, int] | None = None
        self.checked_at = 0.0
        """When the connection was opened or its file last checked."""

    def run(self, work: Work[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Call ``work`` with the connection under the lock, and translate SQLite errors."""
        with self._lock:
            try:
                now, connection = self._clock.monotonic(), self._connection
                if connection is None or now - self.checked_at >= SECONDS_BETWEEN_FILE_CHECKS:
                    connection = self._checked_connection(now)
                return work(connection, *args, **kwargs)
            except BaseException as error:
                self._recover(error)
                if isinstance(error, sqlite3.Error):
                    raise translate(error, self._options.path) from error
                raise

    def in_mode(
        self,
        connection: sqlite3.Connection,
        mode: str,
        work: Callable[..., R],
        /,
        *args: object,
        **kwargs: object,
    ) -> R:
        """For `run`: call ``work`` with this value of ``PRAGMA synchronous``."""
        if mode != self._mode:
            connection.execute(f"PRAGMA synchronous = {mode}")
            self._mode = mode
        return work(connection, *args, **kwargs)

    def close(self) -> None:
        self._closed = True
        if self._lock.acquire(timeout=SECONDS_FOR_OTHER_THREADS):
            self._disconnect()
            self._lock.release()

    def freeze(self) -> None:
        """Close the connection, and block new ones until `thaw`."""
        self._frozen = self._lock.acquire(timeout=SECONDS_FOR_OTHER_THREADS)
        if self._frozen:
            self._disconnect()

    def thaw(self) -> None:
        if self._frozen:
            self._frozen = False
            self._lock.release()

    def reset_after_fork(self) -> None:
        """Drop the connection and the lock inherited from the parent process."""
        if self._connection is not None:
            _abandoned.append(self._connection)
        self._connection = None
        self._lock = threading.Lock()
        self._frozen = False

    def _checked_connection(self, now: float) -> sqlite3.Connection:
        self.checked_at = now
        if self._connection is None:
            self._connect()
        else:
            self._check_file()
        assert self._connection is not None  # noqa: S101  # for mypy; _connect has set it
        return self._connection

    def _connect(self) -> None:
        options = self._options
        if self._closed:
            raise TransportUnavailable(f"this transport on {options.path} is closed")
        suspicious = schema.check_file(options.path)
        if not options.create and not options.path.exists():
            raise ConfigError(f"{options.path} does not exist; check the path in the store's URL")
        _create_private(options.path)
        connection = sqlite3.connect(
            options.path,
            timeout=options.busy_timeout,
            isolation_level=None,
            check_same_thread=False,
            cached_statements=CACHED_STATEMENTS,
        )
        try:
            if suspicious:
                schema.check_pages(connection, options.path)
            self.is_shared = schema.is_shared(connection, options.path)
            if not options.create:
                schema.require_store(connection, options.path, is_shared=self.is_shared)
            prepare = schema.prepare_shared if self.is_shared else schema.prepare
            prepare(connection, options.path, busy_timeout=options.busy_timeout)
            # Load the tables that another process has just created. With a stale schema, SQLite
            # reports a locked file as "no such table".
            connection.execute("SELECT count(*) FROM sqlite_master").fetchall()
            for setting in (*SETTINGS, f"PRAGMA synchronous = {self._mode}"):
                connection.execute(setting)
            for setting in self._settings:
                connection.execute(setting)
            (page_size,) = connection.execute("PRAGMA page_size").fetchone()
            connection.execute(f"PRAGMA wal_autocheckpoint = {SYNC_BYTES // page_size}")
            self._file = _identity(options.path)
        except BaseException:
            connection.close()
            raise
        self._connection = prefixed(connection) if self.is_shared else connection
        self.generation += 1

    def _check_file(self) -> None:
        # If the file was deleted or replaced, writes to the old one would be lost silently.
        path = self._options.path
        if _identity(path) != self._file:
            self._disconnect()
            raise TransportUnavailable(
                f"{path} was removed or replaced while it was in use; its jobs went with it. The "
                "next call opens the file that is there then"
            )

    def _recover(self, error: BaseException) -> None:
        connection = self._connection
        if connection is None:
            return
        try:
            if connection.in_transaction:
                connection.execute("ROLLBACK")
        except sqlite3.Error:
            self._disconnect()
        if isinstance(error, sqlite3.Error) and breaks_connection(error):
            self._disconnect()

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None


def _create_private(path: Path) -> None:
    """Create a missing file for its owner alone; SQLite gives the log the same permissions.

    Closing a descriptor drops the process's locks on the file, so no thread may connect meanwhile.
    """
    with _creating, contextlib.suppress(OSError):  # SQLite reports the cause
        if not path.exists():
            os.close(os.open(path, os.O_RDWR | os.O_CREAT, 0o600))


def _in_transaction(
    connection: sqlite3.Connection,
    busy_timeout: float,
    work: Work[P, R],
    /,
    *args: P.args,
    **kwargs: P.kwargs,
) -> R:
    _execute(connection, busy_timeout, "BEGIN IMMEDIATE")
    result = work(connection, *args, **kwargs)
    connection.execute("COMMIT")
    return result


def _execute(
    connection: sqlite3.Connection, busy_timeout: float, statement: str, values: Sequence[Any] = ()
) -> sqlite3.Cursor:
    """Run a statement that starts a write transaction, waiting for other writers.

    BEGIN must be IMMEDIATE: a read transaction cannot be upgraded if another process wrote in
    between. We poll here because SQLite's busy handler backs off to ten tries a second, which can
    starve a process. Polling every millisecond is fair and cheap.
    """
    pause, deadline = FIRST_PAUSE, None
    while True:
        try:
            return connection.execute(statement, values)
        except sqlite3.OperationalError as error:
            now = time.monotonic()
            deadline = now + busy_timeout if deadline is None else deadline
            if not is_busy(error) or now >= deadline:
                raise
        time.sleep(pause)
        pause = min(2 * pause, LONGEST_PAUSE)


def _restart_log(connection: sqlite3.Connection) -> None:
    """Checkpoint and restart the log, waiting briefly for its readers."""
    connection.execute(f"PRAGMA busy_timeout = {MILLISECONDS_FOR_READERS}")
    try:
        connection.execute("PRAGMA wal_checkpoint(RESTART)").fetchall()
    finally:
        connection.execute("PRAGMA busy_timeout = 0")


def _no_op(connection: sqlite3.Connection) -> None:
    pass


def _close_all(slots: tuple[_Slot, ...]) -> None:
    for slot in slots:
        slot.close()


def _identity(path: Path) -> tuple[int, int] | None:
    try:
        found = path.stat()
    except OSError:
        return None
    return found.st_dev, found.st_ino
