"""The port for a store of large arguments and results, which `taskmq.payloads` implements."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Protocol

import msgspec

__all__ = ["PayloadStore", "StoredPayload"]


class StoredPayload(msgspec.Struct, frozen=True):
    """``at`` is when it was last written, in epoch seconds; ``None`` if the store cannot say, and
    then it is never swept."""

    name: str
    size: int
    at: float | None


class PayloadStore(Protocol):
    """Stores immutable bytes by name.

    Methods block, and are called from several threads and processes. Every failure except a missing
    name raises `taskmq.errors.PayloadUnavailable`.
    """

    def put(self, name: str, data: bytes) -> None:
        """Store the bytes so that they outlive the process. Idempotent."""

    def get(self, name: str) -> bytes | None:
        """The bytes; ``None`` if there is no such name."""

    def delete(self, names: Sequence[str]) -> None:
        """Delete payloads, ignoring missing names."""

    def stored(self) -> Iterator[StoredPayload]:
        """List all payloads, in any order."""
