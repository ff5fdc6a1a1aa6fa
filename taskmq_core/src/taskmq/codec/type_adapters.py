"""Type adapters: custom types that travel as plain JSON and are restored from annotations."""

from __future__ import annotations

import enum
import sys
import typing
from collections.abc import Callable
from dataclasses import dataclass, is_dataclass
from types import GenericAlias
from typing import Any, Literal

import msgspec

from taskmq.base.introspection.annotations import parts_of

from .standard_types import (
    DICT_TYPES,
    is_restored_from_text,
    is_scalar_type,
    plain_scalar,
    restore_scalar,
)

__all__ = ["TypeAdapter", "TypeAdapters", "Unset"]

Unset = Literal["ignore", "list", "omit_none"]
"""What to do about the fields of a model that were never set: nothing, list them in its JSON, or
leave out those that are ``None`` and list the others."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TypeAdapter:
    """Converts a family of types to and from JSON values. Nothing on the wire names the type.

    >>> TypeAdapter(handles=lambda kind: issubclass(kind, Fraction), encode=str,
    ...             decode=lambda kind, text: kind(text))
    """

    handles: Callable[[type], bool]
    encode: Callable[[Any], Any]
    decode: Callable[[Any, Any], Any]
    """Takes the annotated type and the JSON value."""
    decoder_for: Callable[[Any], Callable[[Any], Any] | None] | None = None
    """Optional: builds a decoder for a whole annotation that contains a handled type, such as a
    union. If it returns ``None``, `decode` is called for each such type."""
    is_checked: bool = False
    """Whether a submit also checks plain JSON values that are passed for such a type."""
    dump: Callable[[Any], Any] | None = None
    """Optional, for records: like `encode`, but the fields keep their Python types."""
    note_unset: Callable[[Any, Any, Unset], None] | None = None
    """Optional: takes a record and its encoded form, and notes there which fields were not set."""


def _construct(hint: Any, value: Any) -> Any:
    return (typing.get_origin(hint) or hint)(value)


STANDARD = (
    TypeAdapter(
        handles=is_scalar_type, encode=plain_scalar, decode=restore_scalar, is_checked=True
    ),
    TypeAdapter(handles=is_restored_from_text, encode=str, decode=_construct, is_checked=True),
    TypeAdapter(handles=DICT_TYPES.__contains__, encode=dict, decode=_construct, is_checked=True),
)
PYDANTIC_BASES = ("pydantic.main", "pydantic.v1.main")


class TypeAdapters:
    """The adapters of one app. The last one added wins over the others and the built-in ones."""

    def __init__(self) -> None:
        self._adapters: list[TypeAdapter] = []
        self._decoders: dict[Any, Callable[[Any], Any] | None] = {}

    def add(self, adapter: TypeAdapter) -> None:
        self._adapters.insert(0, adapter)
        self._decoders.clear()

    @property
    def has_custom(self) -> bool:
        return bool(self._adapters)

    def custom(self, kind: type) -> TypeAdapter | None:
        """The adapter that the program has added for a class, if any."""
        for adapter in self._adapters:
            if adapter.handles(kind):
                return adapter
        return None

    def find(self, kind: object) -> TypeAdapter | None:
        """The adapter for a class, if any."""
        if not isinstance(kind, type):
            return None
        if (found := self.custom(kind) or _pydantic_adapter(kind)) is not None:
            return found
        return next((adapter for adapter in STANDARD if adapter.handles(kind)), None)

    def decoder(self, hint: Any) -> Callable[[Any], Any] | None:
        """An adapter's decoder for the whole annotation, if it has one."""
        try:
            return self._decoders[hint]
        except KeyError:
            self._decoders[hint] = made = self._make_decoder(hint)
            return made
        except TypeError:  # not hashable
            return self._make_decoder(hint)

    def _make_decoder(self, hint: Any) -> Callable[[Any], Any] | None:
        adapters = (self.find(part) for part in parts_of(hint))
        builders = {each.decoder_for for each in adapters if each and each not in STANDARD}
        build = builders.pop() if len(builders) == 1 else None
        return None if build is None or self._suits_msgspec(hint) else build(hint)

    def _suits_msgspec(self, hint: Any) -> bool:
        """Whether adapted types occur only in the fields of records, where `decode` is enough."""
        if any(each and each not in STANDARD for each in map(self.find, _outer_types(hint))):
            return False
        try:
            msgspec.json.Decoder(hint, dec_hook=self.decode)
        except (NameError, TypeError):  # such as a union of models
            return False
        adapters = map(self.find, parts_of(hint))
        return not any(each and each.is_checked and each not in STANDARD for each in adapters)

    def decode(self, hint: Any, value: Any) -> Any:
        """The ``dec_hook`` for msgspec."""
        kind = typing.get_origin(hint) or hint
        if kind in DICT_TYPES and (inner := typing.get_args(hint)):
            items = GenericAlias(dict, (*inner, int)[:2])  # a Counter names only its keys
            value = dict(value) if isinstance(value, kind) else value  # in an OrderedDict's order
            value = msgspec.convert(value, items, str_keys=True, dec_hook=self.decode)
        elif isinstance(value, kind):
            return value
        adapter = self.find(kind)
        if adapter is None:
            raise NotImplementedError(hint)
        return adapter.decode(hint, value)


def _outer_types(hint: Any) -> list[Any]:
    """The types of an annotation, without those in the fields of records."""
    inner = [each for part in typing.get_args(hint) for each in _outer_types(part)]
    return [typing.get_origin(hint) or hint, *inner]


def _pydantic_adapter(kind: type) -> TypeAdapter | None:
    is_model = any(base.__module__ in PYDANTIC_BASES for base in kind.__mro__[1:])
    if not is_model and not _is_pydantic_type(kind):
        return None
    from .pydantic_adapters import MODELS, VALUES  # it imports pydantic

    return MODELS if is_model else VALUES


def _is_pydantic_type(kind: type) -> bool:
    """Whether pydantic alone knows the class, as with ``AwareDatetime`` and ``HttpUrl``."""
    if issubclass(kind, enum.Enum) or is_dataclass(kind):
        return False
    if kind.__module__ in PYDANTIC_BASES:  # BaseModel itself does not say which model to make
        return False
    if (kind.__module__, kind.__name__) == ("pydantic.types", "Json"):  # its values are parsed
        return False
    return hasattr(kind, "__get_pydantic_core_schema__") and "pydantic" in sys.modules
