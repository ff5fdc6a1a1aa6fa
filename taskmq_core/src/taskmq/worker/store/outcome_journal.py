"""Keep a stopping worker's settlements in a file while its store is unavailable.

Another worker of that store on the same host sends them before it reclaims anything, so finished
jobs do not run again. A settlement carries its lease's token, so a late or second one is harmless.
"""

from __future__ import annotations

import hashlib
import logging
import secrets
from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, get_args

import msgspec

from taskmq.base.private_folder import list_private, write_private
from taskmq.errors import DecryptionError, StoreFull, TransportUnavailable
from taskmq.transport import Reserver, Settlement, reopen_specs

if TYPE_CHECKING:
    from taskmq.transports.encryption.cipher import Cipher

__all__ = ["OutcomeJournal"]

logger = logging.getLogger("taskmq.worker")

KINDS = {kind.__name__: kind for kind in get_args(Settlement)}
SUFFIX = ".outcomes1"
"""The digit is the version of the file format."""
ENCRYPTED_SUFFIX = f"{SUFFIX}-encrypted"
"""Earlier versions would delete such a file as damaged if it had `SUFFIX`."""


def _without_later_options(options: object) -> object:
    """A journal's name must stay as the releases before these options computed it."""
    if isinstance(options, dict):
        for each in (options, *options.get("alternates", ())):
            for name in ("credential_provider", "min_replicas"):
                each.pop(name, None)
    return options


class OutcomeJournal:
    """Writes this worker's file and replays those of others. File errors are never raised."""

    def __init__(self, transport: Reserver, cipher: Cipher | None = None) -> None:
        self.path: Path | None = None
        """This worker's file, while there is one."""
        self._transport = transport
        self._cipher = cipher
        self._run = secrets.token_hex(8)
        self._saved: list[Settlement] = []
        self._has_warned = False

    @cached_property
    def _store(self) -> str | None:
        """A digest of the store's address; ``None`` if no other process can open it."""
        specs = reopen_specs(self._transport)
        if not specs:
            return None
        address = msgspec.json.encode(specs[0], enc_hook=lambda value: type(value).__name__)
        factory, options = msgspec.json.decode(address)
        address = msgspec.json.encode((factory, _without_later_options(options)))
        return hashlib.sha256(address).hexdigest()[:32]

    def save(self, settlements: Sequence[Settlement]) -> None:
        """Replace the contents of this worker's file. Without settlements, it is deleted."""
        if list(map(id, settlements)) == list(map(id, self._saved)):
            return
        self._saved = list(settlements)
        try:
            if settlements and self._store is not None:
                data = msgspec.json.encode([(type(each).__name__, each) for each in settlements])
                suffix = SUFFIX
                if self._cipher is not None:
                    data, suffix = self._cipher.encrypt(data), ENCRYPTED_SUFFIX
                self.path = write_private(f"{self._store}-{self._run}{suffix}", data)
            elif self.path is not None:
                self.path.unlink(missing_ok=True)
                self.path = None
        except (OSError, TypeError, ValueError, TransportUnavailable) as error:
            if not self._has_warned:
                logger.warning("cannot keep outcomes in a file (set TMPDIR to move it): %s", error)
            self._has_warned = True

    def replay(self) -> None:
        """Send the settlements that other workers left in files. Raises `TransportUnavailable`."""
        for path in list_private(f"{self._store}-*{SUFFIX}*") if self._store else ():
            if self._run in path.name or path.suffix not in (SUFFIX, ENCRYPTED_SUFFIX):
                continue
            try:
                self._transport.exchange(_read(path, self._cipher))
            except TransportUnavailable:
                raise
            except (DecryptionError, FileNotFoundError, StoreFull):
                continue  # another worker has sent it, or will
            except Exception as error:  # a damaged file or a refusal must not block the worker
                logger.warning("cannot store the outcomes in %s; dropping them: %s", path, error)
            else:
                logger.info("stored the outcomes that a stopped worker left in %s", path)
            with suppress(OSError):
                path.unlink()


def _read(path: Path, cipher: Cipher | None) -> list[Settlement]:
    content = path.read_bytes()
    if path.suffix == ENCRYPTED_SUFFIX:
        if cipher is None or (plain := cipher.decrypt(content)) is None:
            raise DecryptionError
        content = plain
    entries = msgspec.json.decode(content, type=list[tuple[str, msgspec.Raw]])
    return [msgspec.json.decode(data, type=KINDS[kind]) for kind, data in entries]
