"""Kombu's serializers as codecs of the engine.

``kombu-json`` is the usual one. It preserves datetimes, UUIDs, decimals and any type that an
application has registered with kombu, as Celery does. Other kombu serializers can be used if
``accept_content`` allows them; otherwise nothing is unpickled.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

import msgspec
from kombu.exceptions import ContentDisallowed
from kombu.serialization import registry
from kombu.utils import json as kombu_json

from taskmq.codec import Payload
from taskmq.codec.standard_types import FINITE
from taskmq_celery.kombu_private import encoders, has_default_json

__all__ = [
    "IGNORED",
    "PREFIX",
    "JsonCodec",
    "KombuCodec",
    "StoredResult",
    "accepts_codec",
    "codec_name",
    "content_types",
    "kombu_codecs",
]

PREFIX = "kombu-"

# Created once: `json.dumps(cls=…)` builds an encoder per call, which costs more than encoding.
_encode = kombu_json.JSONEncoder(separators=(",", ":"), ensure_ascii=False).encode
_encode_ascii = kombu_json.JSONEncoder(separators=(",", ":")).encode
_encode_plain = msgspec.json.Encoder().encode  # same output, five times faster
_decode_quickly = msgspec.json.Decoder().decode
_decode_plain = json.JSONDecoder().decode
_TYPE_TAG = '"__type__"'
_WRAPPER_PREFIX = '{"__json_text__":'
_CHILDREN_PREFIX, _VALUE_PREFIX = '{"__children__":', ',"__value__":'
_decode_start = json.JSONDecoder().raw_decode


def codec_name(serializer: str) -> str:
    """The codec name for a kombu serializer."""
    return PREFIX + serializer


def content_types(accept: Iterable[str] | None) -> set[str] | None:
    """``accept_content`` as content types; ``None`` accepts every enabled serializer."""
    if accept is None:
        return None
    return {registry.name_to_type.get(each, each) for each in accept}


def accepts_codec(accept: Iterable[str] | None, codec: str) -> bool:
    """Whether ``accept_content`` allows the serializer behind a codec."""
    serializer, allowed = codec.removeprefix(PREFIX), content_types(accept)
    return allowed is None or registry.name_to_type.get(serializer, serializer) in allowed


class StoredResult(NamedTuple):
    """A result together with its children, as tuples. A plain decode returns only the value."""

    value: Any
    children: list[Any] | None
    """``None`` if only the result backend has them."""


class JsonCodec:
    """Kombu's ``json``, made to fit into strict JSON.

    Python's JSON also has NaN, infinity and lone surrogates (as in file names that are not UTF-8).
    A document with such values is wrapped in one string.
    """

    name = codec_name("json")
    is_json = True

    is_registered = staticmethod(has_default_json)

    def encode(self, value: Any) -> bytes:
        if type(value) is StoredResult:
            head = _CHILDREN_PREFIX + _encode_ascii(value.children) + _VALUE_PREFIX
            return head.encode() + self.encode(value.value) + b"}"
        kind = type(value)
        if kind is dict and not value:
            return b"{}"  # most calls have no keywords
        if (kind is tuple or kind is list) and FINITE.issuperset(map(type, value)):
            try:
                return _encode_plain(value)
            except ValueError:  # a lone surrogate
                return _wrapped(value)
        text = _encode(value)
        if (
            "NaN" in text
            or "Infinity" in text
            or text.startswith((_WRAPPER_PREFIX, _CHILDREN_PREFIX))
        ):
            return _wrapped(value)
        try:
            return text.encode()
        except UnicodeEncodeError:
            return _wrapped(value)

    def decode(self, data: bytes) -> Any:
        if b'"__' not in data:  # no tagged value and no wrapper
            try:
                return _decode_quickly(data)
            except ValueError:
                pass
        return self.decode_with_children(data).value

    def decode_with_children(self, data: bytes) -> StoredResult:
        """Decode the value together with its children."""
        text = data.decode()
        children: list[Any] | None = []
        if text.startswith(_CHILDREN_PREFIX):
            children, end = _decode_start(text, len(_CHILDREN_PREFIX))
            text = text[end + len(_VALUE_PREFIX) : -1]
        if text.startswith(_WRAPPER_PREFIX):
            text = _decode_plain(text)["__json_text__"]
        if _TYPE_TAG in text:  # a type that JSON does not have
            return StoredResult(kombu_json.loads(text), children)
        try:
            return StoredResult(_decode_quickly(text), children)
        except ValueError:  # NaN, infinity, or a number too large for msgspec
            return StoredResult(_decode_plain(text), children)


def _wrapped(value: Any) -> bytes:
    return f"{_WRAPPER_PREFIX}{json.dumps(_encode_ascii(value))}}}".encode()


CHILDREN, VALUE = "__taskmq_children__", "__taskmq_value__"


class KombuCodec:
    """Any other serializer by its kombu name, e.g. ``pickle``, ``yaml``, ``msgpack``.

    ``accept`` lists the serializers and content types that may be read (``accept_content``).
    """

    is_json = False

    def __init__(self, serializer: str, accept: tuple[str, ...]) -> None:
        self.name = codec_name(serializer)
        self._serializer = serializer
        self._accept = accept

    def encode(self, value: Any) -> bytes:
        if type(value) is StoredResult:
            value = {CHILDREN: value.children, VALUE: value.value}
        _, _, data = registry.dumps(value, serializer=self._serializer)
        return data.encode() if isinstance(data, str) else bytes(data)

    def decode(self, data: bytes) -> Any:
        return self.decode_with_children(data).value

    def decode_with_children(self, data: bytes) -> StoredResult:
        """Decode the value together with its children."""
        content_type = registry.name_to_type.get(self._serializer, self._serializer)
        if self._serializer not in self._accept and content_type not in self._accept:
            raise ContentDisallowed(
                f"Refusing to deserialize untrusted content of type {self._serializer} "
                f"({content_type})"
            )
        encoding = encoders(registry)[self._serializer].content_encoding
        value = registry.loads(data, content_type, encoding, accept={content_type})
        if type(value) is dict and value.keys() == {CHILDREN, VALUE}:
            return StoredResult(value[VALUE], value[CHILDREN])
        return StoredResult(value, [])


IGNORED = Payload(codec_name("json"), b'{"__taskmq_ignored__":true}')
"""Stored where the producer expected a result and the worker's task ignores it."""


def kombu_codecs(conf: Any, accept: Sequence[str] | None) -> dict[str, JsonCodec | KombuCodec]:
    """A codec for each of kombu's serializers. Any can encode; only accepted ones decode."""
    allowed = tuple(accept or ())
    configured = (*allowed, conf.task_serializer, conf.result_serializer)
    names = {
        *registry.name_to_type,
        *(registry.type_to_name.get(each, each) for each in configured),
    }
    codecs = {codec_name(name): KombuCodec(name, allowed) for name in names if name}
    return {**codecs, JsonCodec.name: JsonCodec()}
