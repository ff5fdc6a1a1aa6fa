"""Encode plain jobs (no key, limits or dependencies) for the fast enqueue scripts."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from taskmq.jobs.envelope import Envelope, Sealed
from taskmq.transports._shared_fields import is_unconstrained

from .wire import encode, fields_of, raw_bytes

__all__ = ["is_plain", "one_of", "runs_of"]

MAP_16 = b"\xde"
STRING_8 = b"\xd9"
FLOAT_64 = b"\xcb"
MAP_16_SIZE = 3
"""Bytes of the header that msgspec gives a struct of 16 or more fields, however many it omits."""
ADDED_FIELDS = 3
"""The number of fields that the scripts add: ``enqueued_at``, ``visible_at``, ``seq``."""
MAX_CACHED = 100

_cached_records: dict[int, tuple[Envelope, bytes]] = {}
"""The record prefixes of recent patterns, by `id`."""


def is_plain(sealed: Sealed) -> bool:
    """Whether a job without dependencies can take the fast enqueue scripts."""
    return is_unconstrained(sealed) and sealed.envelope.workflow is None


def one_of(sealed: Sealed, now: float | None) -> tuple[bytes | str, ...]:
    """The arguments of enqueue_one.lua for a plain job."""
    envelope = sealed.envelope
    eta, expires_at = envelope.eta, envelope.expires_at
    return (
        "" if now is None else repr(now),
        envelope.queue,
        str(-envelope.priority),
        "" if eta is None else repr(eta),
        "" if expires_at is None else repr(expires_at),
        _record_of(sealed),
        envelope.id,
        sealed.data,
    )


def runs_of(sealed: Sequence[Sealed]) -> list[tuple[Any, ...]]:
    """The runs for enqueue_plain.lua: consecutive jobs with one pattern share their fields."""
    runs: list[tuple[Any, ...]] = []
    seen: Envelope | None = None
    ids: list[str] = []
    for one in sealed:
        if seen is None or seen is not one.pattern:
            seen, ids, envelope = one.pattern, [], one.envelope
            runs.append((*_place_of(envelope), raw_bytes(_record_of(one)), ids))
        ids.append(one.envelope.id)
    return runs


def _place_of(envelope: Envelope) -> tuple[Any, ...]:
    return (
        envelope.queue,
        envelope.priority,
        False if envelope.eta is None else envelope.eta,
        False if envelope.expires_at is None else envelope.expires_at,
    )


def _record_of(sealed: Sealed) -> bytes:
    """A new job's record, up to the value of ``enqueued_at``, which the script appends."""
    pattern = sealed.pattern
    if pattern is None:
        return _new_record(sealed.envelope)
    found = _cached_records.get(id(pattern))
    if found is None:
        if len(_cached_records) >= MAX_CACHED:
            _cached_records.clear()
        found = _cached_records[id(pattern)] = pattern, _new_record(sealed.envelope)
    return found[1]


def _new_record(envelope: Envelope) -> bytes:
    """A record prefix. A job that can only be leased and end gets the mark and the field layout
    that plain_records.lua expects."""
    fields = fields_of(envelope)
    packed, skipped = encode(fields), len(encode("id")) + len(encode(fields.id))
    count = int.from_bytes(packed[1:MAP_16_SIZE], "big") - len(("id",)) + ADDED_FIELDS
    others, queue, mark = packed[MAP_16_SIZE + skipped :], fields.queue.encode(), b""
    if fields.expires_at is None and fields.result_ttl > 0 and len(queue) < 1 << 8:
        named = len(encode("queue")) + len(encode(fields.queue))
        others = encode("queue") + STRING_8 + bytes([len(queue)]) + queue + others[named:]
        mark = encode("fresh") + encode((fields.drops_result, float(fields.result_ttl)))
        count += 1
    head = MAP_16 + count.to_bytes(2, "big") + mark + others
    return head + encode("enqueued_at") + FLOAT_64
