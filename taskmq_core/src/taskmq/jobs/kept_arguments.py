"""What a store keeps of a succeeded job's arguments: see `taskmq.Config.keep_arguments`."""

from __future__ import annotations

import json
from itertools import islice
from typing import Any

import msgspec
from msgspec.structs import replace

from taskmq.codec import BUILT_IN
from taskmq.codec.payload_references import OFFLOADED
from taskmq.errors import MessageError

from .argument_reprs import REPRS, reprs_of
from .deliveries import Ack, Settlement
from .envelope import SHORTENED, Envelope, load

__all__ = ["JSON_CODECS", "with_kept_arguments"]

JSON_CODECS = BUILT_IN | {"kombu-json"}
MAX_OTHER_BYTES = 4096
"""What an envelope may have besides its arguments, such as headers and dependencies."""
SHORTENING = ((200, 50, 6), (40, 10, 4), (40, 3, 2), (16, 1, 1))
"""The attempts to fit: characters of a string, items of a container, and levels of nesting."""
OMITTED = "…"


def with_kept_arguments(settlement: Settlement, limit: int) -> Settlement:
    """An ack with the envelope to keep, whose arguments have at most ``limit`` bytes."""
    if type(settlement) is not Ack or settlement.envelope:
        return settlement
    try:
        kept = _kept(settlement.delivery.envelope, limit)
    except (MessageError, ValueError, RecursionError):  # the success counts for more
        return settlement
    return replace(settlement, envelope=kept) if kept else settlement


def _kept(data: bytes, limit: int) -> bytes:
    envelope = load(data)
    if envelope.codec == OFFLOADED or envelope.result_ttl <= 0:
        return b""  # the payload is deleted with the success, or the job is
    size = len(memoryview(envelope.args)) + len(memoryview(envelope.kwargs))
    if size <= limit and len(data) <= size + MAX_OTHER_BYTES:
        return data
    if envelope.codec not in JSON_CODECS:
        return b""
    args, kwargs = json.loads(bytes(envelope.args)), json.loads(bytes(envelope.kwargs))
    if not isinstance(args, list) or not isinstance(kwargs, dict):
        return b""
    for bounds in SHORTENING:
        first = _encode([_shortened(each, *bounds) for each in args[:limit]])
        second = _encode({name: _shortened(each, *bounds) for name, each in kwargs.items()})
        if len(first) + len(second) <= limit:
            kept = _with_shortened(envelope, first, second)
            return kept if len(kept) <= limit + MAX_OTHER_BYTES else b""
    return b""


def _with_shortened(envelope: Envelope, args: bytes, kwargs: bytes) -> bytes:
    """Keys are left out: they may repeat a secret that the shortened arguments lack."""
    reprs = reprs_of(envelope.headers)
    shortened = Envelope(
        v=envelope.v,
        id=envelope.id,
        task=envelope.task,
        queue=envelope.queue,
        args=msgspec.Raw(args),
        kwargs=msgspec.Raw(kwargs),
        codec=SHORTENED,
        after=envelope.after,
        workflow=envelope.workflow,
        headers={REPRS: reprs} if reprs else {},
    )
    return msgspec.json.encode(shortened)


def _shortened(value: Any, characters: int, items: int, levels: int) -> Any:
    """A long string is dropped whole, because masking could not recognize a part of a secret."""
    if isinstance(value, str):
        return value if len(value) <= characters else OMITTED
    if not isinstance(value, (list, dict)):
        return value
    if not levels:
        return OMITTED
    inner, is_cut = (characters, items, levels - 1), len(value) > items
    if isinstance(value, list):
        return [_shortened(each, *inner) for each in value[:items]] + [OMITTED] * is_cut
    kept = {key: _shortened(each, *inner) for key, each in islice(value.items(), items)}
    return {**kept, OMITTED: OMITTED} if is_cut else kept


def _encode(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False, allow_nan=False).encode()
