"""Encrypt a job's steps, signals and outcomes, and hash their names."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from taskmq.jobs.documents import Document
from taskmq.transport.documents.step_records import OUTCOME, SIGNAL

from .cipher import Cipher
from .key_hashes import KeyHasher

__all__ = ["JobDocuments", "is_users_name"]

_decode = msgspec.msgpack.Decoder(tuple[str, bytes]).decode


class JobDocuments:
    """The real name of a document is encrypted with its data.

    A document from before encryption keeps its stored name. Whoever changes or deletes one has read
    it first, so `decrypt` notes those names.
    """

    def __init__(self, cipher: Cipher) -> None:
        self._cipher = cipher
        self._earlier_names: dict[tuple[str, str], str] = {}

    def stored_name(self, hasher: KeyHasher, kind: str, name: str) -> str:
        if not is_users_name(name):
            return name
        return self._earlier_names.get((kind, name)) or hasher.hash(kind, name)

    def encrypt(self, name: str, data: bytes) -> bytes:
        return self._cipher.encrypt(msgspec.msgpack.encode((name, data)))

    def decrypt(self, hasher: KeyHasher, stored: Sequence[Document]) -> list[Document]:
        """Sorted by name. Those that cannot be decrypted are unchanged."""
        found = []
        for each in stored:
            plain = self._cipher.decrypt(each.data)
            name, data = (each.name, each.data) if plain is None else _decode(plain)
            if self.stored_name(hasher, each.kind, name) != each.name:
                self._earlier_names[each.kind, name] = each.name
            found.append(replace(each, name=name, data=data))
        return sorted(found, key=lambda document: document.name)


def is_users_name(name: str) -> bool:
    """Whether a document is named after a step or a signal's key, and not by an id."""
    return name.startswith(f"{SIGNAL}key:") or not name.startswith((SIGNAL, OUTCOME))
