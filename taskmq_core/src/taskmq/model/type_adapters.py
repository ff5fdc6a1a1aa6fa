"""Type adapters: custom types that travel as plain JSON and are restored from annotations."""

from __future__ import annotations

import importlib
import typing
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

__all__ = ["TypeAdapter", "TypeAdapters"]

PYDANTIC_BASES = ("pydantic.main", "pydantic.v1.main")


@dataclass(frozen=True, slots=True, kw_only=True)
class TypeAdapter:
    """Converts a family of types to and from JSON values. Nothing on the wire names the type.

    >>> TypeAdapter(handles=lambda kind: issubclass(kind, Path), encode=str,
    ...             decode=lambda kind, text: kind(text))
    """

    handles: Callable[[type], bool]
    encode: Callable[[Any], Any]
    decode: Callable[[Any, Any], Any]
    """Takes the annotated type and the JSON value."""
    decoder_for: Callable[[Any], Callable[[Any], Any] | None] | None = None
    """Optional: builds a decoder for a whole annotation that contains a handled type, such as a
    union. If it returns ``None``, `decode` is called for each such type."""


class TypeAdapters:
    """The adapters of one app. The last one added wins; pydantic models need none."""

    def __init__(self) -> None:
        self._adapters: list[TypeAdapter] = []
        self._decoders: dict[Any, Callable[[Any], Any] | None] = {}

    def add(self, adapter: TypeAdapter) -> None:
        self._adapters.insert(0, adapter)
        self._decoders.clear()

    def find(self, kind: object) -> TypeAdapter | None:
        """The adapter for a class, if any."""
        if not isinstance(kind, type):
            return None
        for adapter in self._adapters:
            if adapter.handles(kind):
                return adapter
        if any(base.__module__ in PYDANTIC_BASES for base in kind.__mro__):
            models: TypeAdapter = importlib.import_module("taskmq.integrations.pydantic").MODELS
            return models
        return None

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
        found = self._within(hint)
        build = found.pop().decoder_for if len(found) == 1 else None
        return None if build is None else build(hint)

    def _within(self, hint: Any) -> set[TypeAdapter]:
        found = {each for part in typing.get_args(hint) for each in self._within(part)}
        own = self.find(typing.get_origin(hint) or hint)
        return found if own is None else {*found, own}

    def decode(self, hint: Any, value: Any) -> Any:
        """The ``dec_hook`` for msgspec."""
        kind = typing.get_origin(hint) or hint
        if isinstance(value, kind):
            return value
        adapter = self.find(kind)
        if adapter is None:
            raise NotImplementedError(hint)
        return adapter.decode(hint, value)
