"""A result backend's record on its way from the task's process to the worker's settlement."""

from __future__ import annotations

from typing import Any

import msgspec

from taskmq.codec import FINITE, Payload
from taskmq_celery.codec import JsonCodec

from .result_encoding import IGNORED

__all__ = [
    "CARRIER",
    "NO_RECORD",
    "BackendRecord",
    "Unrecorded",
    "encode_result_meta",
    "pack",
    "unpack",
]

CARRIER = "celery-backend-record"
"""The codec name of a result that carries a `BackendRecord`. It never reaches the store."""


class Unrecorded(Payload, frozen=True):
    """As a job's result: the store passes it to the job's dependents and keeps no record."""


NO_RECORD = Unrecorded(IGNORED.codec, IGNORED.data)
"""Compared by identity: there is nothing to pass on."""


class BackendRecord(msgspec.Struct, array_like=True, gc=False):
    """A key of a Redis result backend. Without a ``value``, the task's process has written it."""

    replaces_job: bool
    """Whether the job's own record can be deleted once the backend has this one."""
    db: int = 0
    key: bytes = b""
    value: bytes = b""
    expires: int = 0
    """Seconds; 0 for never."""


USUAL_FIELDS = frozenset(
    {"status", "result", "traceback", "children", "date_done", "task_id", "group_id", "parent_id"}
)

_encode_json = msgspec.json.Encoder().encode
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[BackendRecord, Payload | None]).decode


def encode_result_meta(meta: dict[str, Any], result: Payload | None) -> bytes | None:
    """The usual record as kombu's JSON, reusing the ``result`` that is already encoded.

    ``None`` for any record that needs kombu's own encoder.
    """
    if meta["children"] or not USUAL_FIELDS.issuperset(meta) or not JsonCodec.is_registered():
        return None
    if result is not None:
        if result.codec != JsonCodec.name or result.data.startswith(b'{"__'):  # a wrapped value
            return None
        meta = {**meta, "result": msgspec.Raw(result.data)}
    elif type(meta["result"]) not in FINITE:
        return None
    if not FINITE.issuperset((type(meta.get("group_id")), type(meta.get("parent_id")))):
        return None
    try:
        data = _encode_json(meta)
    except ValueError:  # a lone surrogate
        return None
    return data if data.isascii() else None


def pack(record: BackendRecord, result: Payload | None) -> Payload:
    """A job's result together with the backend's record."""
    return Payload(CARRIER, _encode((record, result)))


def unpack(carrier: Payload) -> tuple[BackendRecord, Payload | None]:
    return _decode(carrier.data)
