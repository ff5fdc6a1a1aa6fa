"""Encode and decode arguments and results. Decoding never runs code named in the data.

The built-in serializers all write JSON, so producers and workers can use different ones. A payload
has the wire name ``json``, or ``json+types`` if it has tags (`taskmq.codec.typed_values`). Other
wire names belong to codecs that an application registers.
"""

from __future__ import annotations

import copy
import json
import math
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import Any, Literal, Protocol

import msgspec

from taskmq.errors import ConfigError, DecodeError, DecryptionError, EncodeError

from .exact_numbers import ExactNumber, load_exact
from .payload_references import OFFLOADED
from .plain_json import PLAIN_TYPES, is_plain
from .standard_types import FINITE, FROZEN_DICTS, record_fields
from .type_adapters import TypeAdapter, TypeAdapters, Unset
from .typed_values import DECODERS, HANDLE, QUOTED_TAG, Tag, escaped, untagged, with_tagged_text
from .value_writer import CeleryWriter, TaggingWriter, Writer

__all__ = [
    "BUILT_IN",
    "CIPHERTEXT",
    "CIPHERTEXT_PATTERN",
    "ENCRYPTED",
    "FINITE",
    "JSON",
    "NO_PAYLOAD_STORE",
    "SKIPPED",
    "TAGGED",
    "Codec",
    "CodecRegistry",
    "Payload",
    "TypeAdapter",
    "is_built_in",
    "refuse_non_finite",
]

JSON, TAGGED = "json", "json+types"
BUILT_IN = frozenset({JSON, TAGGED})
NO_PAYLOAD_STORE = "the data is in a payload store, but this app has none: set payload_store"
SKIPPED = "skipped"
"""The wire name, in place of a codec's, of the result of a job that did not have to run."""
ENCRYPTED = "taskmq-encrypted"
"""The wire name of arguments and results that have not been decrypted."""
CIPHERTEXT = f"{ENCRYPTED}:".encode()
"""The start of every encrypted value."""
CIPHERTEXT_PATTERN = f"{ENCRYPTED}:[A-Za-z0-9_=-]+"


class Payload(msgspec.Struct, frozen=True, gc=False):
    """Encoded bytes and the wire name of the codec that reads them."""

    codec: str
    data: bytes


class Codec(Protocol):
    """Turns a value into bytes and back.

    ``name`` is its wire name. ``is_json`` says that its bytes are JSON text, which an envelope
    embeds as it is; other bytes are embedded as base64. Both methods may raise any exception;
    the registry translates it.
    """

    name: str
    is_json: bool

    def encode(self, value: Any) -> bytes: ...
    def decode(self, data: bytes) -> Any: ...


class CodecRegistry:
    """The codecs and custom types of one app."""

    def __init__(
        self,
        serializer: Literal["msgspec", "json", "typed"] = "msgspec",
        discover: Callable[[str], Codec | None] | None = None,
        handle_from: Callable[[list[Any]], object] = list,
    ) -> None:
        """``discover`` looks up a codec that a task or call names but that is not registered.
        ``handle_from`` restores a handle that a job has returned."""
        self.fetch: Callable[[Payload], Payload] | None = None
        """Loads an offloaded payload, if the app has a payload store."""
        self.adapters = TypeAdapters()
        self._discover = discover
        self._types: dict[type, tuple[str, Callable[[Any], Any]]] = {}
        self._decoders: dict[str, Callable[[Any], Any]] = {**DECODERS, HANDLE: handle_from}
        self._plain_types = PLAIN_TYPES
        self.follows_celery = serializer == "typed"
        """Whether values without an annotation arrive as Celery's JSON delivers them."""
        self._codecs: dict[str, Codec] = {}
        self._load: Callable[[bytes], Any] = (
            json.loads if serializer == "json" else msgspec.json.Decoder().decode
        )

    @cached_property
    def exact(self) -> CodecRegistry:
        """The same codecs, which decode a number that a float would change as an `ExactNumber`."""
        view = copy.copy(self)
        view._load = load_exact
        return view

    def register(self, codec: Codec) -> None:
        """Make ``codec`` readable (and writable, where a task or call names it)."""
        if codec.name in (*BUILT_IN, ENCRYPTED, OFFLOADED, SKIPPED) or codec.name in self._codecs:
            raise ConfigError(f"codec {codec.name!r} is registered already")
        self._codecs[codec.name] = codec

    def __contains__(self, name: str) -> bool:
        return name in self._codecs

    def want(self, name: str) -> None:
        """Load a codec that the program names. Raises `ConfigError`.

        Never call this with a name from a message: write access to the store must not allow
        choosing what is imported.
        """
        if name not in BUILT_IN:
            self._find(name)

    def _find(self, name: str) -> Codec:
        if name in self._codecs:
            return self._codecs[name]
        found = None if self._discover is None else self._discover(name)
        if found is None:
            raise ConfigError(f"codec {name!r} is not registered in this app")
        if found.name != name:
            raise ConfigError(f"the codec for {name!r} has a different name, {found.name!r}")
        return self._codecs.setdefault(name, found)  # another thread may have been first

    def register_type(
        self,
        kind: type,
        *,
        encode: Callable[[Any], Any],
        decode: Callable[[Any], Any],
        name: str | None = None,
    ) -> None:
        """Allow values of ``kind``. ``encode`` returns a JSON value and ``decode`` reverses it.
        ``name`` is the tag on the wire (default: the class name)."""
        name = name or kind.__name__
        if name in self._decoders:
            raise ConfigError(f"a type named {name!r} is registered already; pass another name=")
        self._types[kind] = (name, encode)
        self._decoders[name] = decode
        self._plain_types -= {kind}

    @property
    def registered_types(self) -> tuple[type, ...]:
        """The types given to `register_type`."""
        return tuple(self._types)

    def add_adapter(self, adapter: TypeAdapter) -> None:
        """Allow the types of ``adapter`` where an annotation names them. Call it before the first
        job. A type given to `register_type` keeps its own functions."""
        self.adapters.add(adapter)

    def calls_custom_code(
        self, codec: str | None, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> bool:
        """Whether encoding these arguments may call a function that the program has registered."""
        if codec is not None and codec not in BUILT_IN:
            return True
        if not self._types and not self.adapters.has_custom:
            return False
        kinds = {*map(type, args), *map(type, kwargs.values())}
        return not kinds <= {float, *FINITE} - self._types.keys()

    def is_json(self, codec: str) -> bool:
        """Whether payloads of that wire name are JSON text. Raises `DecodeError` if unknown."""
        return codec in BUILT_IN or self._custom(codec).is_json

    def encode(self, value: Any, codec: str | None = None) -> Payload:
        """Encode with the named codec, or as JSON with tags. A type without a tag, such as an enum,
        becomes plain JSON; `taskmq.jobs.value_checks` refuses that. Raises `EncodeError`."""
        name, (data,) = self.encode_many((value,), codec)
        return Payload(name, data)

    def encode_many(
        self, values: tuple[Any, ...], codec: str | None = None
    ) -> tuple[str, list[bytes]]:
        """`encode` for several values under one wire name.

        A built-in ``codec`` is the same as none: whether tags are needed decides between them.
        """
        if codec is not None and not is_built_in(codec):
            try:
                custom = self._find(codec)
                return codec, [_encode_custom(custom, value) for value in values]
            except EncodeError:
                raise
            except (ConfigError, DecodeError) as error:
                raise EncodeError(str(error)) from None
            except Exception as error:
                raise EncodeError(f"cannot encode: {error}") from error
        if (plain := self.encode_plain(values)) is not None:
            return JSON, plain
        writer = self.celery_writer() if self.follows_celery else self.tagging_writer("ignore")
        return self.dump(list(map(writer.tree_of, values)))

    def encode_plain(
        self, values: Sequence[Any], parts: Sequence[Any] | None = None
    ) -> list[bytes] | None:
        """The JSON of each value, or ``None`` unless all consist of JSON's own types. If the values
        are plain containers, pass what they hold as ``parts``, which saves a step."""
        try:
            encoded = [*map(_encode, values)]
        except Exception:
            return None
        checked = values if parts is None else parts
        if not self._types and FINITE.issuperset(map(type, checked)):  # most jobs
            return encoded
        may_have_nan = b"null" in b"".join(encoded)
        return encoded if is_plain(checked, self._plain_types, may_have_nan=may_have_nan) else None

    def encode_untagged(self, values: Sequence[Any]) -> tuple[str, list[bytes]]:
        """Like `encode_many`, for keys and hashes that have to match those of version 0.5.0: the
        default serializer tags only registered types. Equal sets give equal bytes."""
        writer = self.celery_writer() if self.follows_celery else self.plain_writer("ignore")
        return self.dump([writer.tree_of(value, sort_sets=True) for value in values])

    def plain_writer(self, unset: Unset) -> Writer:
        return Writer(self._types, self.adapters, unset)

    def tagging_writer(self, unset: Unset) -> TaggingWriter:
        return TaggingWriter(self._types, self.adapters, unset)

    def celery_writer(self) -> Writer:
        return CeleryWriter(self._types, self.adapters)

    def dump(self, trees: Sequence[Any]) -> tuple[str, list[bytes]]:
        """The wire name and the JSON text of values that a `Writer` has returned. Raises
        `EncodeError`."""
        try:
            return self._dump(trees)
        except (RecursionError, TypeError, ValueError) as error:
            raise EncodeError(f"cannot encode: {error}") from error

    def _dump(self, trees: Sequence[Any]) -> tuple[str, list[bytes]]:
        try:
            tags, encoded = self._dump_counting(trees)
        except UnicodeEncodeError:
            if not self.follows_celery:
                raise
            trees = with_tagged_text(trees)
            tags, encoded = self._dump_counting(trees)
        if not tags:
            return JSON, encoded
        if sum(data.count(QUOTED_TAG) for data in encoded) > tags:
            _, encoded = self._dump_counting(escaped(trees))
        return TAGGED, encoded

    def _dump_counting(self, trees: Sequence[Any]) -> tuple[int, list[bytes]]:
        """The number of tags, and the JSON text of each value."""
        tags = 0

        def written(value: Tag | ExactNumber) -> Any:
            nonlocal tags
            if isinstance(value, Tag):
                tags += 1
                return value.as_dict()
            refuse_non_finite(value)
            return msgspec.Raw(value.text)

        encoded = [msgspec.json.encode(tree, enc_hook=written) for tree in trees]
        return tags, encoded

    def decode(self, payload: Payload) -> Any:
        """Decode a payload. Raises `DecodeError` for any invalid bytes, and for an offloaded
        payload also the errors of `taskmq.payloads.Offload.fetch_result`."""
        if payload.codec == SKIPPED:
            return None
        if payload.codec == OFFLOADED:
            if self.fetch is None:
                raise DecodeError(NO_PAYLOAD_STORE)
            payload = self.fetch(payload)
        try:
            if payload.codec == JSON:
                return self._load(payload.data)
            if payload.codec == TAGGED:
                return self.untag(self._load(payload.data))
            return self._custom(payload.codec).decode(payload.data)
        except DecodeError:
            raise
        except Exception as error:
            raise DecodeError(
                f"codec {payload.codec!r} cannot read the payload: {error}"
            ) from error

    def untag(self, value: Any) -> Any:
        """A decoded JSON value with its tags restored. Raises `DecodeError`."""
        try:
            return untagged(value, self._decoders)
        except DecodeError:
            raise
        except Exception as error:
            raise DecodeError(f"codec {TAGGED!r} cannot read the payload: {error}") from error

    def load_json(self, data: bytes) -> Any:
        """Decode untagged JSON, the common case. Raises `DecodeError`."""
        try:
            return self._load(data)
        except Exception as error:
            raise DecodeError(f"codec {JSON!r} cannot read the payload: {error}") from error

    def _custom(self, name: str) -> Codec:
        try:
            return self._codecs[name]
        except KeyError:
            if name == ENCRYPTED:
                raise DecryptionError from None
            raise DecodeError(f"codec {name!r} is not registered in this app") from None


def is_built_in(codec: str | None) -> bool:
    """Whether values with this codec name are encoded as JSON, with or without tags."""
    return codec is None or codec in BUILT_IN or codec == OFFLOADED


def _encode_custom(codec: Codec, value: Any) -> bytes:
    data = codec.encode(value)
    if codec.is_json:
        msgspec.json.decode(data.decode(), type=msgspec.Raw)  # an envelope embeds it, so validate
    return data


_encode = msgspec.json.Encoder().encode


def refuse_non_finite(value: Any) -> None:
    """Raises `EncodeError` if there is a NaN or an infinity anywhere in ``value``."""
    if isinstance(value, float) and not math.isfinite(value):
        raise EncodeError(f"cannot encode {value!r}: JSON does not support NaN or infinity")
    is_mapping = isinstance(value, (dict, FROZEN_DICTS))
    fields = value if is_mapping else record_fields(value) or {}
    for item in value if isinstance(value, (list, tuple, set, frozenset)) else fields.values():
        if type(item) not in FINITE:
            refuse_non_finite(item)
