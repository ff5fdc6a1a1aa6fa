"""The JSON form in which kombu keeps a message in a Redis list."""

from __future__ import annotations

import base64
from typing import Any

import msgspec
from kombu.compression import decompress

from taskmq_celery.codec import JsonCodec
from taskmq_celery.wire.messages import BrokerMessage, MalformedMessage

__all__ = ["parse_payload"]

_decode = JsonCodec().decode
_decode_plain = msgspec.json.Decoder().decode


def parse_payload(payload: bytes) -> BrokerMessage:
    """The message in one list item. Raises `MalformedMessage`."""
    try:
        fields, is_plain = _fields(payload)
        headers, properties = fields.get("headers") or {}, fields.get("properties") or {}
        is_base64 = properties.get("body_encoding") == "base64"
        body = base64.b64decode(fields["body"]) if is_base64 else fields["body"].encode()
        if headers.get("compression"):
            body = decompress(body, headers["compression"])
    except Exception as error:  # each decompressor has errors of its own
        raise MalformedMessage(f"not a kombu message: {type(error).__name__}: {error}") from error
    return BrokerMessage(
        body,
        fields.get("content-type"),
        fields.get("content-encoding"),
        headers,
        properties,
        properties.get("delivery_info") or {},
        is_plain,
    )


def _fields(payload: bytes) -> tuple[Any, bool]:
    if b'__"' not in payload:  # kombu's tags and our wrappers are keys with this suffix.
        try:
            return _decode_plain(payload), True
        except ValueError:
            pass
    return _decode(payload), False
