"""Build the ``XADD`` command for a payload."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from functools import lru_cache
from importlib import import_module
from typing import Any

import msgspec

from taskmq.base.introspection.annotations import has_alternatives, parts_of
from taskmq.codec import refuse_non_finite
from taskmq.codec.standard_types import advice_for, plain_scalar
from taskmq.codec.type_adapters import TypeAdapters
from taskmq.errors import EncodeError
from taskmq.tasks.context import current_task

from .entries import JSON_FIELDS, TRACE_FIELDS
from .server import Command

__all__ = ["EntryEncoder", "current_trace"]


def current_trace() -> Mapping[str, str]:
    """The W3C trace context of the current span, or else of the running job."""
    carrier: dict[str, str] = {}
    if "opentelemetry.trace" in sys.modules:
        import_module("opentelemetry.propagate").inject(carrier)
    context = current_task(None)
    return carrier if "traceparent" in carrier or context is None else context.trace


class EntryEncoder:
    """Encodes payloads as plain JSON, which consumers in any language can read."""

    def __init__(self, adapters: TypeAdapters) -> None:
        self._adapters = adapters
        self._json = msgspec.json.Encoder(enc_hook=self._adapt).encode

    def command(
        self, stream: str, payload: Any, field: str | None, trace: Mapping[str, str]
    ) -> Command:
        """Raises `EncodeError`."""
        try:
            fields = self._flat(payload) if field is None else {field: self._value(payload)}
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            raise EncodeError(f"cannot encode an entry for stream {stream!r}: {error}") from None
        fields |= {name: trace[name].encode() for name in TRACE_FIELDS if name in trace}
        return ("XADD", stream, "*", *(part for pair in fields.items() for part in pair))

    def _flat(self, payload: Any) -> dict[str, bytes]:
        plain = msgspec.to_builtins(
            payload, builtin_types=(bytes,), str_keys=True, enc_hook=self._adapt
        )
        if not isinstance(plain, dict) or not plain:
            raise TypeError("field=None needs a non-empty mapping, dataclass, struct or model")
        fields = {name: self._value(value) for name, value in plain.items()}
        record: type = type(payload)
        if _is_ambiguous(record) or any(map(_has_no_text_form, plain.values())):
            names = [name for name, value in plain.items() if type(value) not in (str, bytes)]
            fields[JSON_FIELDS] = self._json(names)
        return fields

    def _value(self, value: Any) -> bytes:
        if type(value) is bytes:
            return value
        if type(text := plain_scalar(value)) is str:
            return text.encode()
        data = self._json(value)
        if b"null" in data:  # msgspec writes NaN as null
            refuse_non_finite(value)
        return data

    def _adapt(self, value: Any) -> Any:
        adapter = self._adapters.find(type(value))
        if adapter is not None:
            return adapter.encode(value)
        if (plain := plain_scalar(value)) is value:
            raise TypeError(f"a {type(value).__name__} has no JSON form; {advice_for(value)}")
        return plain


def _has_no_text_form(value: object) -> bool:
    return value is None or isinstance(value, (dict, list, tuple))


@lru_cache(maxsize=256)
def _is_ambiguous(record: type) -> bool:
    """Whether a field allows several types, so that its text does not tell which one it has."""
    return any(map(has_alternatives, parts_of(record)))
