"""Check arguments against annotations such as ``int`` and ``list[bool]``.

A value is converted if that loses nothing, as for ``"3"`` from a form. Other text for a bool, and
another spelling of a number, is refused: ``if "no"`` and ``"007" * 5`` are wrong without an error.
Any other mismatch arrives as it was sent, with a warning, since annotations are often imprecise.
"""

from __future__ import annotations

import re
import typing
from collections import abc
from collections.abc import Callable, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import partial
from inspect import formatannotation
from operator import is_
from typing import Any

import msgspec

from taskmq.base.introspection.annotations import (
    RECORD_MARKS,
    WRAPPED_TYPE,
    is_union,
    named_field_hints,
)
from taskmq.base.warn_once import warn_once
from taskmq.errors import DecodeError

from .typed_values import SCALAR_TYPES

if typing.TYPE_CHECKING:
    from .argument_conversion import ArgumentConverter, Parameters

__all__ = ["NUMBER_TYPES", "plain_converter", "refuse_wrong_text", "with_plain_parts"]

Fit = Callable[[Any], Any]
"""Returns the value itself if it fits a type, or else a converted one. Raises `_Mismatch`."""

LISTS = (list, abc.Collection, abc.Iterable, abc.MutableSequence, abc.Sequence)
SETS = (set, frozenset, abc.Set)
DICTS = (dict, abc.Mapping, abc.MutableMapping)
INTEGER = re.compile(r"0|-?[1-9][0-9]{0,99}")
NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]{1,3})?")
BOOLEANS = {"true": True, "false": False, "1": True, "0": False}
MAX_EXACT_FLOAT = 2**53
NUMBER_TYPES = (bool, float, int)
"""Not a set, because some annotations cannot be hashed."""
WRITTEN_AS_TEXT = frozenset(SCALAR_TYPES) - {bytes, bytearray}


class _Mismatch(Exception):
    """Has the type of the value that does not fit."""


class _WrongText(_Mismatch):
    """Text that stands for a number or a bool, but has no exact conversion."""


def plain_converter(
    task: str, parameters: Parameters, *, converts: bool
) -> ArgumentConverter | None:
    """``None`` if no parameter has a plain annotation. Without ``converts`` it only warns."""
    hints = {name: h for name, h in parameters.written.items() if name not in parameters.hints}
    fits = {name: fit for name, hint in hints.items() if (fit := _fit_of(hint)) is not _anything}
    if not fits:
        return None
    usual = tuple(map(hints.get, parameters.by_position))

    def checked(name: str, value: Any) -> Any:
        if name not in fits or (value is None and name in parameters.optional):
            return value
        try:
            fitted = fits[name](value)
            if converts or fitted is value:
                return fitted
            found = type(value)
        except _Mismatch as mismatch:
            if converts and isinstance(mismatch, _WrongText):
                raise _wrong_text(name, hints[name]) from None
            (found,) = mismatch.args
        warn_once(
            "annotation",
            f"{task}:{name}",
            f"task {task}: parameter {name!r} is annotated {formatannotation(hints[name])}, but "
            f"got a value of type {found.__name__}, which arrives unchanged. Correct the call or "
            "the annotation, or set convert=False",
        )
        return value

    def converted(
        args: Sequence[Any], kwargs: dict[str, Any]
    ) -> tuple[Sequence[Any], dict[str, Any]]:
        if tuple(map(type, args)) != usual:
            args = [checked(parameters.at(n), value) for n, value in enumerate(args)]
        if kwargs:
            kwargs = {key: checked(parameters.named(key), value) for key, value in kwargs.items()}
        return args, kwargs

    return converted


def refuse_wrong_text(name: str, value: object, hint: Any) -> None:
    """Raise the `DecodeError` that a worker would raise for this argument."""
    try:
        _fit_of(hint)(value)
    except _WrongText:
        raise _wrong_text(name, hint) from None
    except _Mismatch:
        return


def _wrong_text(name: str, hint: Any) -> DecodeError:
    return DecodeError(
        f"argument {name!r} is annotated {formatannotation(hint)}, but has text that cannot be "
        "converted exactly. Convert it before the call, or add str to the annotation"
    )


def with_plain_parts(value: object, hint: Any) -> object:
    """The JSON form of a type such as ``set[int]``, with its plain parts converted if all fit."""
    try:
        return _fit_of(hint)(value)
    except _Mismatch:
        return value


def _fit_of(hint: Any, seen: tuple[Any, ...] = ()) -> Fit:
    """``seen`` ends a recursive type."""
    if any(hint is each for each in seen):
        return _anything
    inner = partial(_fit_of, seen=(*seen, hint))
    for wrapped in WRAPPED_TYPE:
        if hasattr(hint, wrapped):
            return inner(getattr(hint, wrapped))
    kind, arguments = typing.get_origin(hint) or hint, typing.get_args(hint)
    if kind is None or kind in (bool, float, int, str, type(None)):
        return partial(_scalar, kind or type(None))
    if is_union(hint):
        return partial(_one_of, [inner(each) for each in arguments])
    if kind is typing.Literal:
        return partial(_literal, arguments, [inner(type(each)) for each in arguments])
    if kind in LISTS:
        return partial(_list, kind, inner(arguments[0] if arguments else Any))
    if kind in SETS or (kind is tuple and ... in arguments):
        return partial(_list, list, inner(arguments[0] if arguments else Any))
    if kind is tuple and arguments:
        return partial(_tuple, [inner(each) for each in arguments])
    if kind in DICTS:
        values = inner(arguments[-1] if arguments else Any)
        return _any_dict if values is _anything else partial(_dict, {}, values)
    if isinstance(kind, type) and any(hasattr(kind, name) for name in RECORD_MARKS):
        fields = {name: inner(each) for name, each in named_field_hints(kind).items()}
        return partial(_dict, fields, _anything)
    return _anything


def _anything(value: object) -> object:
    return value


def _any_dict(value: object) -> object:
    return _dict({}, _anything, value)


def _scalar(kind: type, value: Any) -> Any:
    given = type(value)
    if isinstance(value, (int, float) if kind is float else kind):
        return value
    if given in WRITTEN_AS_TEXT and (kind is str or given is Decimal):
        with suppress(_Mismatch):
            return _scalar(kind, msgspec.to_builtins(value))
    if kind is bool and given in (str, int) and str(value).lower() in BOOLEANS:
        return BOOLEANS[str(value).lower()]
    if kind is int and given is str and INTEGER.fullmatch(value):
        return int(value)
    if kind is int and given is float and value.is_integer() and abs(value) <= MAX_EXACT_FLOAT:
        return int(value)
    is_number = kind is float and given is str and NUMBER.fullmatch(value)
    if is_number and Decimal(repr(float(value))) == Decimal(value):
        return float(value)
    is_meant = given is str and kind in NUMBER_TYPES and (kind is bool or _reads_as_number(value))
    raise (_WrongText if is_meant else _Mismatch)(given)


def _reads_as_number(text: str) -> bool:
    try:
        float(text)
    except ValueError:
        return False
    return True


def _one_of(members: Sequence[Fit], value: object) -> object:
    """A member that the value fits as it is comes before any conversion."""
    candidates, failure = [], _Mismatch
    for fit in members:
        try:
            candidates.append(fit(value))
        except _Mismatch as mismatch:
            failure = _WrongText if isinstance(mismatch, _WrongText) else failure
            continue
        if candidates[-1] is value:
            return value
    if not candidates:
        raise failure(type(value))
    return candidates[0]


def _literal(allowed: Sequence[object], members: Sequence[Fit], value: object) -> object:
    if (fitted := _one_of(members, value)) not in allowed:
        raise _Mismatch(type(value))
    return fitted


def _list(kind: type, fit: Fit, value: object) -> object:
    if not isinstance(value, kind):
        if type(value) not in (set, frozenset):
            raise _Mismatch(type(value))
        value = list(typing.cast("set[object]", value))
    if fit is _anything or type(value) is not list:
        return value
    if fit is _any_dict and {dict}.issuperset(map(type, value)):  # rows, without a call for each
        return value
    items = list(map(fit, value))
    return value if all(map(is_, items, value)) else items


def _tuple(members: Sequence[Fit], value: object) -> object:
    if not isinstance(value, list) or len(value) != len(members):
        raise _Mismatch(type(value))
    return [fit(item) for fit, item in zip(members, value, strict=True)]


def _dict(fields: dict[str, Fit], others: Fit, value: object) -> object:
    if not isinstance(value, abc.Mapping):
        raise _Mismatch(type(value))
    if (others is _anything and not fields) or type(value) is not dict:
        return value
    items = {key: fields.get(key, others)(item) for key, item in value.items()}
    return value if all(map(is_, items.values(), value.values())) else items
