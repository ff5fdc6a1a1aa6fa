"""kombu's filesystem transport with ``store_processed``, whose folders applications read.

As with kombu, a message moves to ``processed_folder`` when it is fetched, and neither folder gets a
subfolder. An empty, locked file in ``data_folder_in`` says that it is not yet acknowledged.
"""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, BinaryIO

from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.broker.fetched import Fetched

from .filesystem import FilesystemDriver

with suppress(ImportError):  # Windows has another driver
    import fcntl

__all__ = ["ProcessedFolderDriver"]

SUFFIX = ".claim"


class ProcessedFolderDriver(FilesystemDriver):
    """A claim's file has the unique part of its message's name, which kombu never matches."""

    def __init__(self, app: CeleryApp, connection: Any, learned: dict[str, Any]) -> None:
        super().__init__(app, connection, learned)
        self._processed = Path(self.channel.processed_folder).absolute()
        self._locks: dict[Path, BinaryIO] = {}

    def _claim_of(self, message: Path) -> Path:
        return self._folder / f"{message.name.partition('.')[0]}{SUFFIX}"

    def _lock(self, claim: Path, mode: str) -> None:
        """Raises `BlockingIOError` if another worker holds the claim, or has just ended it."""
        file: Any = claim.open(mode)
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if not os.fstat(file.fileno()).st_nlink:
                raise BlockingIOError(errno.EAGAIN, "the claim has ended")
        except OSError:
            file.close()
            raise
        self._locks[claim] = file

    def _end(self, claim: Path) -> None:
        if (file := self._locks.pop(claim, None)) is not None:
            with file:
                claim.unlink(missing_ok=True)

    def _take(self, path: Path) -> Path:
        self._processed.mkdir(parents=True, exist_ok=True)
        self._lock(claim := self._claim_of(path), "ab")
        try:
            return Path(shutil.move(path, self._processed / path.name))
        except OSError:
            self._end(claim)
            raise

    def release(self, fetched: Fetched) -> None:
        with suppress(FileNotFoundError):  # the application has deleted it
            shutil.move(fetched.handle, self._folder / fetched.handle.name)
        self._end(self._claim_of(fetched.handle))
        self._listings.pop(fetched.queue, None)

    def ack(self, messages: Sequence[Fetched]) -> None:
        for fetched in messages:
            self._end(self._claim_of(fetched.handle))

    def remove(self, fetched: Fetched) -> None:
        super().remove(fetched)
        self._end(self._claim_of(fetched.handle))

    def recover(self) -> None:
        super().recover()  # from workers without this option, and of release 0.5.0
        for claim in list(self._folder.glob(f"*{SUFFIX}")):
            with suppress(BlockingIOError, FileNotFoundError, PermissionError):
                self._lock(claim, "rb")
                for path in list(self._processed.glob(f"{claim.stem}.*.msg")):
                    if (self._folder / path.name).exists():
                        continue  # a move between file systems was cut short
                    queue = path.stem.partition(".")[2]
                    self.redeliver(self.decode(queue, path.read_bytes(), path))
                self._end(claim)

    def close(self) -> None:
        held, self._locks = self._locks, {}
        for file in held.values():
            file.close()
        if held:
            with suppress(OSError):
                self.recover()
        super().close()
