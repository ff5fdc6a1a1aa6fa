"""Validate a store file and migrate its schema."""

from __future__ import annotations

import os
import sqlite3
import threading
import time
from contextlib import suppress
from pathlib import Path

from taskmq.base.package_data import read_text
from taskmq.errors import ConfigError, SchemaMismatch, StoreCorrupt, TransportUnavailable

from .errors import is_busy, salvage
from .shared_database import prefixed

__all__ = [
    "APPLICATION_ID",
    "VERSION",
    "check_file",
    "check_pages",
    "file_size_by_header",
    "is_shared",
    "prepare",
    "prepare_shared",
    "require_store",
]

APPLICATION_ID = int.from_bytes(b"tskq", "big")
"""Written to the file header, so that a store is recognized without opening it as a database."""

PACKAGE = __package__
MIGRATIONS = {1: "0001_initial.sql"}
"""The files, by the schema version that they produce."""
VERSION = max(MIGRATIONS)

PAGE_SIZE = 2048
"""In bytes, half of SQLite's default. Committing one job writes three pages, so smaller pages make
it cheaper. Large batches cost the same."""
MAGIC = b"SQLite format 3\0"
HEADER_BYTES = 100

_kept_open: dict[tuple[int, int], int] = {}
"""Descriptors by device and inode; see `_read_header`."""
_inspecting = threading.Lock()


def check_file(path: Path) -> bool:
    """Check the file's header, and refuse a non-database before SQLite touches it.

    Returns true if the file looks damaged and needs a closer check. Raises `ConfigError`,
    `TransportUnavailable` or `StoreCorrupt`. https://www.sqlite.org/fileformat.html
    """
    try:
        _check_access(path)
        if not path.exists():
            return False
        header = _read_header(path)
        size = path.stat().st_size
    except OSError as error:
        raise TransportUnavailable(f"{path} cannot be read: {error.strerror}") from error
    if not header:
        _refuse_emptied(path)
        return False
    if not header.startswith(MAGIC):
        raise StoreCorrupt(
            f"{path} is not an SQLite file (it begins with {header[:16]!r}); if it was a store, "
            f"{salvage(path)}; if not, give the store another file"
        )
    if len(header) < HEADER_BYTES:
        raise StoreCorrupt(f"{path} is cut off after {size} bytes; {salvage(path)}")
    if int.from_bytes(header[68:72], "big") != APPLICATION_ID:
        return False  # an application's database: checking it is not our job
    return size < _size_by_header(header) or size % 512 != 0


def file_size_by_header(path: Path) -> int:
    """The minimum size of a database file according to its header; 0 if it is not a database."""
    with path.open("rb") as file:
        header = file.read(HEADER_BYTES)
    return _size_by_header(header) if header.startswith(MAGIC) else 0


def _size_by_header(header: bytes) -> int:
    page_size = int.from_bytes(header[16:18], "big")
    return int.from_bytes(header[28:32], "big") * (65536 if page_size == 1 else page_size)


def _read_header(path: Path) -> bytes:
    """Read the file's header, and keep the file open.

    SQLite's locks are per process and file: closing any descriptor drops the locks of every
    connection (https://www.sqlite.org/howtocorrupt.html, 2.2). Another process would then think it
    is the last user and delete the log. So one descriptor per file stays open until the file is
    deleted. On Windows, locks belong to a handle, and an open file cannot be deleted.
    """
    if not hasattr(os, "pread"):
        with path.open("rb") as file:
            return file.read(HEADER_BYTES)
    with _inspecting:
        for known, kept in list(_kept_open.items()):
            if os.fstat(kept).st_nlink == 0:
                os.close(_kept_open.pop(known))
        found = path.stat()
        key = found.st_dev, found.st_ino
        if key not in _kept_open:
            _kept_open[key] = os.open(path, os.O_RDONLY)
        return os.pread(_kept_open[key], HEADER_BYTES, 0)  # a fork shares the file's position


def _check_access(path: Path) -> None:
    if not path.parent.is_dir():
        raise ConfigError(f"{path}: there is no directory {path.parent}; create it first")
    if path.is_dir():
        raise ConfigError(f"{path} is a directory; name a file in it")
    if path.exists():
        if not os.access(path, os.R_OK | os.W_OK):
            raise TransportUnavailable(f"{path} is not readable and writable for this user")
    elif not os.access(path.parent, os.W_OK | os.X_OK):
        raise TransportUnavailable(
            f"{path} cannot be created: {path.parent} is not writable for this user"
        )


def _refuse_emptied(path: Path) -> None:
    # SQLite would treat it as a new database and discard the log with its contents.
    log = path.with_name(path.name + "-wal")
    # Another process may have created the store meanwhile, and may remove the log at any time.
    with suppress(FileNotFoundError):
        if log.stat().st_size > 0 and path.stat().st_size == 0:
            raise StoreCorrupt(
                f"{path} is empty but its log {log.name} is not: the file was cut off; restore it "
                "from a backup, or delete both to start with an empty store"
            )


def check_pages(connection: sqlite3.Connection, path: Path) -> None:
    """Read every page of the file. Raises `StoreCorrupt`."""
    (finding,) = connection.execute("PRAGMA quick_check(1)").fetchone()
    if finding != "ok":
        raise StoreCorrupt(f"{path} is damaged ({finding}); {salvage(path)}")


def _is_current(connection: sqlite3.Connection, path: Path) -> bool:
    """Whether the schema is ours and of this version. Raises `SchemaMismatch` for a later one."""
    return _is_known(connection.execute("PRAGMA user_version").fetchone()[0], path)


def _is_known(found: int, path: Path) -> bool:
    if found > VERSION:
        raise SchemaMismatch(
            f"{path} has schema version {found}, this taskmq knows {VERSION}: it was used by a "
            "later version; upgrade taskmq here"
        )
    return found == VERSION


def prepare(connection: sqlite3.Connection, path: Path, *, busy_timeout: float) -> None:
    """Create or update the schema. Concurrent calls from several processes are safe.

    A new file is created in rollback mode and only then switched to WAL, so that the main file has
    our application id from the start.
    """
    if not _is_current(connection, path):
        connection.execute(f"PRAGMA page_size = {PAGE_SIZE}")  # of a new file
        connection.execute("BEGIN")
        try:
            # This must be the transaction's first statement: it takes the write lock and creates a
            # new file's first page. In a transaction of its own, other processes could see a file
            # without our application id. It has no effect on an existing file.
            connection.execute("PRAGMA auto_vacuum = INCREMENTAL")
            _migrate(connection, path)
        except BaseException:
            if connection.in_transaction:
                connection.execute("ROLLBACK")
            raise
        connection.execute("COMMIT")
    _use_log(connection, path, busy_timeout)


def _migrate(connection: sqlite3.Connection, path: Path) -> None:
    if _is_current(connection, path):
        return  # another process was faster
    _run_migrations(connection, connection.execute("PRAGMA user_version").fetchone()[0])
    connection.execute(f"PRAGMA application_id = {APPLICATION_ID}")
    connection.execute(f"PRAGMA user_version = {VERSION}")


def _run_migrations(connection: sqlite3.Connection, found: int) -> None:
    for number, name in MIGRATIONS.items():
        if number > found:
            for statement in statements(read_text(PACKAGE, f"sql/{name}")):
                connection.execute(statement)


def is_shared(connection: sqlite3.Connection, path: Path) -> bool:
    """Whether the file is an application's database.

    Raises `StoreCorrupt` for a store that lost its application id, since creating a new, empty
    store in the same file would hide its jobs.
    """
    mark, objects, ours = connection.execute(
        "SELECT (SELECT application_id FROM pragma_application_id), count(*), "
        "count(*) FILTER (WHERE name IN ('jobs_resting', 'jobs_pattern')) FROM sqlite_master"
    ).fetchone()
    if mark != APPLICATION_ID and ours == 2:
        raise StoreCorrupt(
            f"{path} has taskmq's tables but not its application id in the header; {salvage(path)}"
        )
    return bool(mark != APPLICATION_ID and (mark or objects))


def prepare_shared(connection: sqlite3.Connection, path: Path, *, busy_timeout: float) -> None:
    """`prepare` for an application's database. Its tables, ``user_version`` and ``application_id``
    stay as they are: our version is in the table ``taskmq_meta``."""
    if not _is_known(_shared_version(connection), path):
        connection.execute("BEGIN IMMEDIATE")
        with connection:
            if not _is_known(found := _shared_version(connection), path):
                _run_migrations(prefixed(connection), found)
                connection.execute("CREATE TABLE IF NOT EXISTS taskmq_meta (version INTEGER)")
                connection.execute("INSERT INTO taskmq_meta VALUES (?)", (VERSION,))
    _use_log(connection, path, busy_timeout)


def require_store(connection: sqlite3.Connection, path: Path, *, is_shared: bool) -> None:
    """Raise `ConfigError` if no store was ever created in the file."""
    own_version = connection.execute("PRAGMA user_version").fetchone()[0]
    if not (_shared_version(connection) if is_shared else own_version):
        raise ConfigError(f"{path} has no taskmq store; check the path in the store's URL")


def _shared_version(connection: sqlite3.Connection) -> int:
    if not connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'taskmq_meta'").fetchone():
        return 0
    return int(connection.execute("SELECT max(version) FROM taskmq_meta").fetchone()[0])


def statements(script: str) -> list[str]:
    """The statements of a script. (``executescript`` would commit before it begins.)"""
    found, current = [], ""
    for line in script.splitlines(keepends=True):
        current += line
        if sqlite3.complete_statement(current):
            found.append(current)
            current = ""
    return found


def _use_log(connection: sqlite3.Connection, path: Path, busy_timeout: float) -> None:
    # The switch needs exclusive access and, unlike a transaction, does not wait for it.
    deadline = time.monotonic() + busy_timeout
    while True:
        try:
            (mode,) = connection.execute("PRAGMA journal_mode = WAL").fetchone()
        except sqlite3.OperationalError as error:
            if not is_busy(error) or time.monotonic() >= deadline:
                raise
            time.sleep(0.005)
            continue
        if mode != "wal":
            raise ConfigError(
                f"{path} is on a file system without shared memory, which SQLite's write-ahead "
                "log needs (a network share?); put it on a local disk"
            )
        return
