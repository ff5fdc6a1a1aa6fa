"""Encrypt what waits in the spool or the outbox."""

from __future__ import annotations

from collections.abc import Sequence

from taskmq.jobs.documents import DocumentChange
from taskmq.jobs.envelope import Sealed, load

from .cipher import Cipher
from .documents import encrypt_change
from .envelopes import decrypt_envelope, encrypt_job
from .hash_secret import initial_secret
from .key_hashes import KeyHasher

__all__ = ["BacklogCipher"]


class BacklogCipher:
    """It works without the store, and so without its hash secret. The hashes in a backlog are
    placeholders: jobs are decrypted when they are forwarded, and stored like new ones."""

    def __init__(self, keys: Sequence[str]) -> None:
        self._cipher = Cipher(keys)
        self._hasher = KeyHasher(initial_secret(self._cipher))

    def encrypt(self, jobs: Sequence[Sealed]) -> list[Sealed]:
        return [encrypt_job(self._cipher, self._hasher, job) for job in jobs]

    def encrypt_documents(self, changes: Sequence[DocumentChange]) -> list[DocumentChange]:
        return [encrypt_change(self._cipher, each) for each in changes]

    def decrypt(self, jobs: Sequence[Sealed]) -> list[Sealed]:
        """Jobs whose key is unknown stay encrypted."""
        pairs = ((job, decrypt_envelope(self._cipher, job.data)) for job in jobs)
        return [Sealed(load(data), data, job.capacity) for job, data in pairs]

    def decrypt_envelope(self, data: bytes) -> bytes:
        return decrypt_envelope(self._cipher, data)
