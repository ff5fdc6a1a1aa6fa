"""Keep the secret of a store's key hashes, so that a rotation changes no hash.

The store has a copy of the secret for each encryption key, encrypted with that key. A process adds
the copies that its keys lack. No copy is ever changed, and the oldest readable secret applies.
"""

from __future__ import annotations

import logging
import math
import os
from collections.abc import Callable, Sequence
from contextlib import suppress

import msgspec

from taskmq.base.clock import Clock
from taskmq.errors import StoreFull
from taskmq.jobs.documents import HASH_SECRET_KIND, DocumentChange
from taskmq.jobs.ids import new_id
from taskmq.records import JobFilter
from taskmq.transport import Transport

from .cipher import Cipher, derive

__all__ = ["Secret", "StoredSecret", "Write", "initial_secret", "new_document"]

logger = logging.getLogger("taskmq.encryption")

REFRESH_INTERVAL = 10.0
"""Seconds after which the secret is read again: the store may have lost it, or got an older one
from ``taskmq move``."""

Write = Callable[[Sequence[DocumentChange]], object]


class Secret(msgspec.Struct, frozen=True, order=True):
    created_at: float
    value: bytes
    follows_plaintext: bool
    """Whether the store was in use before."""

    def __repr__(self) -> str:
        return "<hash secret>"


class _Copy(msgspec.Struct, frozen=True):
    key_id: bytes
    secret: Secret


class StoredSecret:
    """One process's view of the secret. Threads that race only write a copy twice."""

    def __init__(self, store: Transport, cipher: Cipher, clock: Clock) -> None:
        self._store, self._cipher, self._clock = store, cipher, clock
        self._secret: Secret | None = None
        self._keys_without_copy: Sequence[str] = cipher.keys
        self._read_at = -math.inf
        self._id = new_id()

    @property
    def is_saved(self) -> bool:
        return not self._keys_without_copy

    def precedes(self, at: float) -> bool:
        """Whether encryption was on at that time, as far as is known without a request."""
        return self._secret is not None and self._secret.created_at < at

    def expire(self) -> None:
        """Have the next `get` read the store."""
        self._read_at = -math.inf

    def get(self, write: Write | None = None, connection: object = None) -> Secret:
        """The secret. ``write`` stores the missing copies, in the transaction of ``connection``
        if there is one. They are missing until that has committed. Raises `TransportError`."""
        secret = self._secret
        if secret is None or self._clock.monotonic() - self._read_at > REFRESH_INTERVAL:
            secret = self._read()
        if write is not None and (keys := self._keys_without_copy):
            with suppress(StoreFull):  # workers must still be able to drain it
                # One name for each writer: it adds no second copy, and waits for no other.
                writer = f"{self._id}-{os.getpid()}-{id(connection)}"
                write([_copy_for(key, secret, writer) for key in keys])
                secret = self._read()  # another process may have created one meanwhile
        return secret

    def _read(self) -> Secret:
        documents = self._store.documents(HASH_SECRET_KIND)
        readable = filter(None, (self._cipher.decrypt(each.data) for each in documents))
        copies = [msgspec.json.decode(data, type=_Copy) for data in readable]
        known = [each.secret for each in copies] or ([self._secret] if self._secret else [])
        if documents and not known:
            logger.warning(
                "this store was used with encryption keys that this process lacks. Idempotency, "
                "unique, dedup and concurrency keys do not match those of the other jobs: add the "
                "previous key to encryption_keys"
            )
        self._secret = secret = min(known) if known else self._create()
        ids = {each.key_id for each in copies if each.secret == secret}
        self._keys_without_copy = [key for key in self._cipher.keys if derive(key, "id") not in ids]
        self._read_at = self._clock.monotonic()
        return secret

    def _create(self) -> Secret:
        # Keys outlive their jobs, and then only the statistics show that there were any.
        was_used = self._store.find(JobFilter(limit=1)) or self._store.documents("history")
        return Secret(self._clock.now(), initial_secret(self._cipher), bool(was_used))


def initial_secret(cipher: Cipher) -> bytes:
    """It is derived, so that processes which start together on an empty store agree."""
    return derive(cipher.keys[0], "key hashes")


def new_document(kind: str, name: str, data: bytes) -> DocumentChange:
    return DocumentChange(kind=kind, name=name, data=data, revision=new_id(), expected=None)


def _copy_for(key: str, secret: Secret, writer: str) -> DocumentChange:
    data = Cipher([key]).encrypt(msgspec.json.encode(_Copy(derive(key, "id"), secret)))
    name = derive(key, f"{writer} {secret.created_at}")[:16].hex()
    return new_document(HASH_SECRET_KIND, name, data)
