"""Encrypt an envelope. The result is an envelope too, with only the fields that a store needs."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from taskmq.codec import ENCRYPTED
from taskmq.jobs.envelope import Envelope, Sealed, has_keys
from taskmq.transport.rescheduling import submitted_eta, with_eta

from .cipher import Cipher
from .key_hashes import KeyHasher

__all__ = ["MARKER", "decrypt_envelope", "encrypt_job", "encrypt_kept"]

MARKER = f'"{ENCRYPTED}"'.encode()
NO_KEYWORDS = msgspec.Raw(b"{}")

_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(Envelope).decode  # unlike `load`, it does not decompress


def encrypt_job(cipher: Cipher, hasher: KeyHasher, job: Sealed) -> Sealed:
    """A job that is encrypted already, with a key that is unknown here, is left unchanged."""
    plain = job.envelope
    if plain.codec == ENCRYPTED:
        return job
    visible = hasher.apply(plain) if has_keys(plain) or plain.fingerprint else plain
    outer = _outer(cipher, visible, job.data)
    return Sealed(outer, _encode(outer), job.capacity)


def encrypt_kept(cipher: Cipher, data: bytes) -> bytes:
    """For `Ack.envelope`, whose keys the store does not need."""
    visible = replace(_decode(data), key=None, fingerprint=None, unique=None, limits=(), fair=None)
    return _encode(_outer(cipher, visible, data))


def _outer(cipher: Cipher, visible: Envelope, data: bytes) -> Envelope:
    return replace(
        visible,
        args=msgspec.Raw(b'"%b"' % cipher.encrypt(data)),
        kwargs=NO_KEYWORDS,
        codec=ENCRYPTED,
        compression=None,
        dedup=None,
        trace={},
        headers={},
    )


def decrypt_envelope(cipher: Cipher, data: bytes) -> bytes:
    """The producer's envelope, or ``data`` if that is plaintext or cannot be decrypted."""
    if MARKER not in data:
        return data
    try:
        outer = _decode(data)
        plain = cipher.decrypt(bytes(outer.args)[1:-1]) if outer.codec == ENCRYPTED else None
        if plain is None:
            return data
        inner = _decode(plain)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return data
    if inner.task != outer.task:
        return data
    # Visible fields change without the key: the id by a debounce, the queue by a replay or a move.
    merged = replace(
        outer,
        args=inner.args,
        kwargs=inner.kwargs,
        codec=inner.codec,
        compression=inner.compression,
        dedup=inner.dedup,
        trace=inner.trace,
        headers=inner.headers,
        key=inner.key,
        fingerprint=inner.fingerprint,
        unique=inner.unique,
        limits=inner.limits,
        fair=inner.fair,
    )
    if merged == inner:
        return plain
    if outer.eta is not None and submitted_eta(data) != outer.eta:  # it was rescheduled
        return with_eta(_encode(replace(merged, eta=inner.eta)), outer.eta)
    return _encode(merged)
