"""Convert decoded arguments and results to the types in a task's annotations.

JSON has no datetime, set or dataclass. A value is converted, by msgspec or a type adapter, only
where the annotation names such a type. For ``int``, ``str`` and plain containers, see
`taskmq.codec.plain_arguments`.
"""

from __future__ import annotations

import collections.abc
import dataclasses
import decimal
import enum
import inspect
import operator
import typing
import uuid
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import reduce
from types import GenericAlias
from typing import Any

import msgspec

from taskmq.base.datetime_classes import REAL_CLASSES
from taskmq.base.introspection.annotations import (
    WRAPPED_TYPE,
    Unresolved,
    field_hints,
    hints_of,
    is_union,
    signature_of,
)
from taskmq.errors import DecodeError

from .decimal_fields import has_decimal, with_decimal_text
from .plain_arguments import with_plain_parts
from .standard_types import FROZEN_DICTS
from .type_adapters import TypeAdapters

__all__ = [
    "BUILT_IN",
    "PLAIN",
    "ArgumentConverter",
    "Parameters",
    "argument_converter",
    "conversion_of",
    "convert",
    "convert_argument",
    "needs_conversion",
    "result_type",
    "return_annotation",
]

ArgumentConverter = Callable[
    [Sequence[Any], dict[str, Any]], "tuple[Sequence[Any], dict[str, Any]]"
]

BUILT_IN = TypeAdapters()
PLAIN = (str, int, float, bool, type(None))
CONVERTED = (
    *REAL_CLASSES.values(),
    uuid.UUID,
    decimal.Decimal,
    bytes,
    bytearray,
    set,
    frozenset,
    collections.abc.Set,
    tuple,
    enum.Enum,
    msgspec.Struct,
)


def needs_conversion(
    hint: Any, seen: tuple[Any, ...] = (), adapters: TypeAdapters = BUILT_IN
) -> bool:
    """Whether JSON would change a value of this type. ``seen`` ends a recursive type."""
    if any(hint is each for each in seen):
        return False
    if isinstance(hint, (Unresolved, enum.Enum)):  # the latter as the argument of a Literal
        return True
    seen = (*seen, hint)
    for wrapped in WRAPPED_TYPE:
        if hasattr(hint, wrapped):
            return needs_conversion(getattr(hint, wrapped), seen, adapters)
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if any(needs_conversion(argument, seen, adapters) for argument in arguments):
        return True
    kind = origin or hint
    if not isinstance(kind, type):
        return False
    if kind not in PLAIN and adapters.find(kind) is not None:
        return True
    if hasattr(kind, "__required_keys__"):  # a TypedDict
        return any(needs_conversion(field, seen, adapters) for field in field_hints(kind))
    if issubclass(kind, Mapping):
        return kind in FROZEN_DICTS or (bool(arguments) and arguments[0] is not str)
    is_record = dataclasses.is_dataclass(kind) or hasattr(kind, "__attrs_attrs__")
    return is_record or issubclass(kind, CONVERTED)


def convert(value: Any, hint: Any, adapters: TypeAdapters = BUILT_IN) -> Any:
    """``value`` as ``hint``. Raises `DecodeError` if it does not fit."""
    try:
        return _converted(value, hint, adapters)
    except Exception as error:  # a dataclass may raise anything when it is made
        # A sender that does not know the annotation tags a UUID, also if ``hint`` asks for text.
        with suppress(Exception):
            if (plain := msgspec.to_builtins(value, str_keys=True)) != value:
                return _converted(plain, hint, adapters)
        raise DecodeError(str(error)) from None


def _converted(value: Any, hint: Any, adapters: TypeAdapters) -> Any:
    if (decode := adapters.decoder(hint)) is not None:
        return decode(value)
    return msgspec.convert(value, hint, str_keys=True, dec_hook=adapters.decode)


def convert_argument(value: Any, hint: Any, adapters: TypeAdapters) -> Any:
    """`convert`, which also accepts text for a number, as `with_plain_parts` does."""
    try:
        return convert(value, hint, adapters)
    except DecodeError:
        if (fitted := with_plain_parts(value, hint)) is not value:
            with suppress(DecodeError):
                return convert(fitted, hint, adapters)
        raise


class Parameters:
    """Maps the arguments of a call to the annotated parameters."""

    def __init__(self, function: Callable[..., Any], bound: bool, adapters: TypeAdapters) -> None:
        self.hints: dict[str, Any] = {}
        """By parameter: the type to convert to, or an `Unresolved`."""
        self.written: dict[str, Any] = {}
        """By parameter: its annotation."""
        self.optional: set[str] = set()
        """The parameters whose default is ``None``."""
        self.by_position: list[str] = []
        self._by_name: set[str] = set()
        self._rest: dict[Any, str] = {}
        written = hints_of(function)
        try:
            parameters = list(signature_of(function).parameters.values())
        except ValueError:  # a built-in function
            parameters = []
        for parameter in parameters[bound:]:
            hint = conversion_of(written.get(parameter.name), adapters, parameter.default)
            if parameter.name in written:
                self.written[parameter.name] = written[parameter.name]
            if parameter.default is None:
                self.optional.add(parameter.name)
            if hint is not None:
                self.hints[parameter.name] = hint
            if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
                self._rest[parameter.kind] = parameter.name
                continue
            if parameter.kind is not parameter.KEYWORD_ONLY:
                self.by_position.append(parameter.name)
            if parameter.kind is not parameter.POSITIONAL_ONLY:
                self._by_name.add(parameter.name)
        self.resolved = {n: h for n, h in self.hints.items() if not isinstance(h, Unresolved)}
        """The `hints` that arguments can be converted to."""
        self._adapters = adapters

    def as_annotated(self, name: str, value: Any) -> Any:
        """A decoded argument with its parameter's type. Raises `DecodeError`."""
        hints = self.resolved
        try:
            return convert_argument(value, hints[name], self._adapters) if name in hints else value
        except DecodeError as error:
            raise DecodeError(f"argument {name!r}: {error}") from None

    def at(self, position: int) -> str:
        if position < len(self.by_position):
            return self.by_position[position]
        return self._rest.get(inspect.Parameter.VAR_POSITIONAL, "")

    def named(self, keyword: str) -> str:
        if keyword in self._by_name:
            return keyword
        return self._rest.get(inspect.Parameter.VAR_KEYWORD, "")

    @property
    def has_decimal(self) -> bool:
        return any(map(has_decimal, self.hints.values()))

    def with_decimal_text(
        self, args: Sequence[Any], kwargs: dict[str, Any]
    ) -> tuple[list[Any], dict[str, Any]]:
        """`with_decimal_text` for each argument of a call."""
        hint = self.hints.get
        return (
            [with_decimal_text(value, [hint(self.at(n))]) for n, value in enumerate(args)],
            {key: with_decimal_text(v, [hint(self.named(key))]) for key, v in kwargs.items()},
        )


def argument_converter(
    function: Callable[..., Any], *, bound: bool = False, adapters: TypeAdapters = BUILT_IN
) -> ArgumentConverter | None:
    """A converter for a call of ``function``, or ``None`` if no annotation asks for one.

    ``bound``: the first parameter is filled in already.
    """
    parameters = Parameters(function, bound, adapters)
    if not parameters.resolved:
        return None
    as_annotated = parameters.as_annotated

    def converted(
        args: Sequence[Any], kwargs: dict[str, Any]
    ) -> tuple[Sequence[Any], dict[str, Any]]:
        positional = [as_annotated(parameters.at(n), value) for n, value in enumerate(args)]
        return positional, {k: as_annotated(parameters.named(k), v) for k, v in kwargs.items()}

    return converted


def conversion_of(
    hint: Any, adapters: TypeAdapters, default: object = inspect.Parameter.empty
) -> Any:
    """The type to convert to: `Unresolved` if msgspec does not support it, ``None`` if JSON
    preserves the value."""
    if isinstance(hint, Unresolved):
        return hint
    try:
        if hint is None or not needs_conversion(hint, (), adapters):
            return None
        hint = _with_lists(hint)
        if default is None:
            hint = hint | None  # `when: datetime = None` is implicitly optional
        if adapters.decoder(hint) is None:
            msgspec.json.Decoder(hint, dec_hook=adapters.decode)
    except (ImportError, NameError, NotImplementedError, TypeError) as error:
        return Unresolved(inspect.formatannotation(hint), str(error))
    return hint


def _with_lists(hint: Any) -> Any:
    """``list[X]`` in place of an outer ``Iterable[X]``, which msgspec does not know."""
    inner = typing.get_args(hint)
    if typing.get_origin(hint) is collections.abc.Iterable:
        return GenericAlias(list, inner)
    if is_union(hint) and tuple(map(_with_lists, inner)) != inner:
        return reduce(operator.or_, map(_with_lists, inner))
    return hint


def return_annotation(function: Callable[..., Any]) -> Any:
    """The annotation of a function's results, or ``Any``. A replacement or an extension, as in
    ``-> Order | Replacement``, is not a result."""
    written = hints_of(function).get("return", Any)
    members = typing.get_args(written) if is_union(written) else (written,)
    values = [each for each in members if getattr(each, "__module__", "") != "taskmq.call"]
    if len(values) == len(members):
        return written
    return reduce(operator.or_, values) if values else Any


def result_type(function: Callable[..., Any], adapters: TypeAdapters = BUILT_IN) -> Any | None:
    """The return annotation if a result needs converting to it, else ``None``."""
    hint = conversion_of(return_annotation(function), adapters)
    return None if isinstance(hint, Unresolved) else hint
