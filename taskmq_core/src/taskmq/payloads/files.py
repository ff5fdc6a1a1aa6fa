"""Store payloads as files in a shared directory."""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from taskmq.errors import PayloadUnavailable
from taskmq.transport.payload_store import StoredPayload

from .names import is_name, shard_of

__all__ = ["FilePayloadStore"]

TEMPORARY = ".part-"
TEMPORARY_FILE_TTL = 86_400.0
"""Seconds after which an unfinished temporary file is deleted."""


class FilePayloadStore:
    """A `taskmq.payloads.PayloadStore` in a directory, which is created on demand.

    A payload is written to a temporary file, synced and renamed, so a reader sees all of it or
    nothing, even after a machine crash. Only the owner can read the files.
    """

    def __init__(self, folder: str | Path) -> None:
        self._folder = Path(folder)

    def put(self, name: str, data: bytes) -> None:
        path = self._path(name)
        part = path.with_name(f"{TEMPORARY}{secrets.token_hex(8)}")
        try:
            path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            try:
                _write(part, data)
                _rename(part, path)
            finally:
                part.unlink(missing_ok=True)
            _sync(path.parent)
        except OSError as error:
            raise _unavailable(self._folder, error) from error

    def get(self, name: str) -> bytes | None:
        try:
            return self._path(name).read_bytes()
        except FileNotFoundError:
            return None
        except OSError as error:
            raise _unavailable(self._folder, error) from error

    def delete(self, names: Sequence[str]) -> None:
        try:
            for name in names:
                self._path(name).unlink(missing_ok=True)
        except OSError as error:
            raise _unavailable(self._folder, error) from error

    def stored(self) -> Iterator[StoredPayload]:
        """List the payloads, and delete temporary files older than a day."""
        try:
            for shard in sorted(self._folder.iterdir()) if self._folder.exists() else ():
                if shard.is_dir():
                    yield from self._stored_in(shard)
        except OSError as error:
            raise _unavailable(self._folder, error) from error

    def _stored_in(self, shard: Path) -> Iterator[StoredPayload]:
        with os.scandir(shard) as entries:
            for entry in entries:
                try:
                    status = entry.stat(follow_symlinks=False)
                except FileNotFoundError:
                    continue  # another sweep was faster
                if is_name(entry.name):
                    yield StoredPayload(entry.name, status.st_size, status.st_mtime)
                elif (
                    entry.name.startswith(TEMPORARY) and status.st_mtime < _temporary_file_cutoff()
                ):
                    Path(entry.path).unlink(missing_ok=True)

    def _path(self, name: str) -> Path:
        if not is_name(name):
            raise PayloadUnavailable(f"{name!r} is not a valid payload name")
        return self._folder / shard_of(name) / name

    def __repr__(self) -> str:
        return f"file://{self._folder}"


def _temporary_file_cutoff() -> float:
    return time.time() - TEMPORARY_FILE_TTL


def _write(path: Path, data: bytes) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())


def _rename(part: Path, path: Path) -> None:
    try:
        part.replace(path)
    except PermissionError:  # Windows cannot replace a file that a reader has open
        if not path.is_file():  # otherwise it has these bytes: its name contains their digest
            raise


def _sync(folder: Path) -> None:
    """Sync a directory, which makes a rename in it durable. Windows cannot open one."""
    if os.name == "nt":
        return
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _unavailable(folder: Path, error: OSError) -> PayloadUnavailable:
    return PayloadUnavailable(f"the payload store file://{folder} is unavailable: {error}")
