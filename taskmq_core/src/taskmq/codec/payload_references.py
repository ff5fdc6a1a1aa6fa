"""References to arguments and results that are stored outside the job store."""

from __future__ import annotations

import msgspec

__all__ = ["OFFLOADED", "Reference", "dump_reference", "load_reference"]

OFFLOADED = "offloaded"
"""The codec name that marks a payload as a `Reference`."""


class Reference(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The name, size and checksum of an offloaded payload."""

    name: str
    """The name in the payload store. It begins with the id of the owning job."""
    size: int
    sha256: str
    codec: str
    """The wire name of the codec that reads it."""
    fingerprint: str = ""
    """The `taskmq.jobs.envelope.fingerprint` before offloading, in hex. Set only in envelopes with
    a key."""


_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(Reference).decode


def dump_reference(reference: Reference) -> bytes:
    return _encode(reference)


def load_reference(data: bytes) -> Reference:
    """Raises ``msgspec.DecodeError`` for bytes that are not a reference."""
    return _decode(data)
