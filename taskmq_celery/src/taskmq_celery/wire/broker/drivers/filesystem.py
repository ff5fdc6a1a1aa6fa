"""kombu's filesystem transport. A worker moves its messages to a folder that it keeps locked."""

from __future__ import annotations

import os
import shutil
import time
import uuid
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import cached_property
from pathlib import Path
from typing import Any

from taskmq import ConfigError
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.broker.fetched import Fetched
from taskmq_celery.wire.messages import BrokerMessage

from .base import REVOKED_QUEUE
from .claiming import ClaimingDriver

with suppress(ImportError):  # Windows has another driver
    import fcntl

__all__ = ["FilesystemDriver"]

CLAIMS = ".taskmq-claims"
WRITE_TIMEOUT = 10.0
"""kombu creates a file before it locks it, so an empty one is skipped for this many seconds."""


class FilesystemDriver(ClaimingDriver):
    """A message's handle is the path of its file."""

    def __init__(self, app: CeleryApp, connection: Any, learned: dict[str, Any]) -> None:
        super().__init__(app, connection, learned)
        self._folder = Path(self.channel.data_folder_in).absolute()
        self._listings: dict[str, list[Path]] = {}
        self._resources = ExitStack()

    @cached_property
    def _claims(self) -> Path:
        """This worker's claims folder. Until it is locked, it has a name that `recover` skips."""
        folder = self._folder / CLAIMS / uuid.uuid4().hex
        folder.mkdir(parents=True)
        self._resources.enter_context(_locked(folder))
        return folder.rename(folder.with_suffix(".worker"))

    def on_subscribe(self, name: str) -> None:
        if not self._folder.is_dir():
            raise ConfigError(f"the broker's data_folder_in, {self._folder}, must be a folder")
        super().on_subscribe(name)

    def _files(self, queue: str) -> list[Path]:
        ending = f"{queue}.msg"
        names = os.listdir(self._folder)  # noqa: PTH208  # much faster on a backlog
        return [self._folder / name for name in sorted(names) if name.partition(".")[2] == ending]

    def claim(self, queue: str, limit: int) -> list[Fetched]:
        listing = self._listings[queue] = self._listings.get(queue) or self._files(queue)[::-1]
        found: list[Fetched] = []
        while listing and len(found) < limit:
            path = listing.pop()
            with suppress(FileNotFoundError, BlockingIOError), path.open("rb") as file:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                payload = file.read()
                if payload or time.time() - path.stat().st_mtime > WRITE_TIMEOUT:
                    found.append(self.decode(queue, payload, self._take(path)))
        return found

    def _take(self, path: Path) -> Path:
        """Claim a file, and return its new path. Raises `FileNotFoundError` or `BlockingIOError`
        if another worker was first."""
        return path.rename(self._claims / path.name)

    def rewrite(self, fetched: Fetched, payload: str) -> None:
        _write(fetched.handle, payload)

    def release(self, fetched: Fetched) -> None:
        fetched.handle.rename(self._folder / fetched.handle.name)
        self._listings.pop(fetched.queue, None)

    def recover(self) -> None:
        for folder in (self._folder / CLAIMS).glob("*.worker"):
            with suppress(BlockingIOError, FileNotFoundError, PermissionError), _locked(folder):
                for path in list(folder.glob("*.msg")):
                    queue = path.stem.partition(".")[2]
                    self.redeliver(self.decode(queue, path.read_bytes(), path))
                shutil.rmtree(folder, ignore_errors=True)

    def ack(self, messages: Sequence[Fetched]) -> None:
        for fetched in messages:
            self.remove(fetched)

    def remove(self, fetched: Fetched) -> None:
        fetched.handle.unlink(missing_ok=True)

    def put(self, queue: str, message: BrokerMessage) -> None:
        folder = Path(self.channel.data_folder_out) if queue == REVOKED_QUEUE else self._folder
        name = f"{round(time.monotonic() * 1000)}_{uuid.uuid4()}.{queue}.msg"
        _write(folder / name, self.encode(queue, message))

    @contextmanager
    def browse(self, queue: str) -> Iterator[list[Fetched]]:
        found = []
        for path in self._files(queue):
            with suppress(FileNotFoundError):
                found.append(self.decode(queue, path.read_bytes(), path))
        yield found

    def close(self) -> None:
        self._resources.close()
        if "_claims" in vars(self):
            with suppress(OSError):
                self.recover()
        super().close()


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Lock a claims folder. Raises `BlockingIOError` while its worker is alive."""
    with (folder / "lock").open("ab") as file:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield


def _write(path: Path, payload: str) -> None:
    temporary = path.with_name(f"{uuid.uuid4().hex}.tmp")
    with temporary.open("wb") as file:
        file.write(payload.encode())
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
