"""Turn an entry into the argument of its handler."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from taskmq.codec.argument_conversion import ArgumentConverter, convert
from taskmq.codec.decimal_fields import has_decimal, with_decimal_text
from taskmq.codec.exact_numbers import load_exact
from taskmq.codec.standard_types import is_scalar_type
from taskmq.codec.type_adapters import TypeAdapters
from taskmq.errors import DecodeError, PayloadLost
from taskmq.tasks.task import FunctionTask

from .entries import ARGUMENT, JSON_FIELDS, PAYLOAD, TRACE_FIELDS, Entry, bytes_of, entry_of

__all__ = ["Decode", "Handler", "UndecodableEntry", "entry_decoder", "payload_decoder"]

Decode = Callable[[dict[str, Any]], Any]
"""Takes the value of a job's `ARGUMENT`."""

WRAPPER_FIELDS = frozenset((PAYLOAD, *TRACE_FIELDS))


class UndecodableEntry(PayloadLost):
    """The entry does not fit its handler, so it becomes a dead letter without an attempt."""

    def __init__(self, stream: str, entry_id: str, cause: BaseException) -> None:
        super().__init__(
            f"entry {entry_id} of stream {stream!r} cannot be decoded: "
            f"{type(cause).__name__}: {cause}",
            reason="undecodable_entry",
        )


class Handler(FunctionTask[..., Any]):
    """A task that also accepts an undecoded entry, and decodes it in the pool."""

    _plain_class = None  # the app's default base class is applied already
    decode: Decode
    stream: str

    def _with_entries(self, plain: ArgumentConverter | None) -> ArgumentConverter:
        decode = self.decode

        def converted(args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
            stored = kwargs.get(ARGUMENT)
            if stored is None:
                return (args, kwargs) if plain is None else plain(args, kwargs)
            try:
                return (decode(stored),), {}
            except Exception as error:
                entry_id = stored.get("id", "") if isinstance(stored, dict) else ""
                raise UndecodableEntry(self.stream, entry_id, error) from error

        return converted


def entry_decoder(decoder: Callable[[Entry], Any]) -> Decode:
    """Decode with the user's function."""
    return lambda stored: decoder(entry_of(stored))


def payload_decoder(hint: Any, field: str | None, adapters: TypeAdapters) -> Decode:
    """Decode to the type ``hint``. Raises ``TypeError`` if that cannot be done."""
    if hint is Entry:
        return entry_of
    from_json, from_text = _converters(hint, adapters)
    is_str = isinstance(hint, type) and issubclass(hint, str)
    is_text = hint is str or (is_str and is_scalar_type(hint))

    def from_field(stored: dict[str, Any], name: str = field or PAYLOAD) -> Any:
        value = stored["fields"].get(name)
        if value is None:
            raise LookupError(f"it has no field {name!r}")
        if hint is bytes:
            return bytes_of(value)
        if type(value) is not str:
            raise ValueError(f"field {name!r} is not UTF-8")
        return from_text(value) if is_text else from_json(value)

    def from_any(stored: dict[str, Any]) -> Any:
        fields = stored["fields"]
        if len(fields) == 1 and type(text := fields.get(PAYLOAD)) is str:
            return from_json(text)
        if PAYLOAD in fields and WRAPPER_FIELDS.issuperset(fields):
            return from_field(stored)
        values = {
            name: value if type(value) is str else bytes_of(value)
            for name, value in fields.items()
            if name not in TRACE_FIELDS
        }
        if JSON_FIELDS in values:
            for name in msgspec.json.decode(values.pop(JSON_FIELDS), type=list[str]):
                values[name] = msgspec.json.decode(values[name])
            with suppress(DecodeError):  # the handler may want a number where text was sent
                return convert(values, hint, adapters)
        return from_text(values)

    return from_any if field is None and not is_text and hint is not bytes else from_field


def _converters(
    hint: Any, adapters: TypeAdapters
) -> tuple[Callable[[str], Any], Callable[[Any], Any]]:
    """Converters from JSON text, and from a dict whose values are all text."""
    adapted = adapters.decoder(hint)
    if adapted is not None and has_decimal(hint):
        return lambda text: adapted(with_decimal_text(load_exact(text), [hint])), adapted
    if adapted is not None:
        return lambda text: adapted(msgspec.json.decode(text)), adapted
    from_json = msgspec.json.Decoder(hint, dec_hook=adapters.decode).decode
    return from_json, partial(msgspec.convert, type=hint, strict=False, dec_hook=adapters.decode)
