"""Compare a value with what a receiver would get, and describe the first difference."""

from __future__ import annotations

import re
import typing
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from taskmq.base.introspection.annotations import Unresolved
from taskmq.base.introspection.nested_hints import alternatives, item_hints, key_hints, value_hints

from .exact_numbers import ExactNumber
from .plain_json import PLAIN_TYPES, SCALARS
from .standard_types import builtin_value, is_scalar_type, record_fields
from .typed_values import SCALAR_TYPES, zone_name

__all__ = ["Change", "first_change", "with_article"]

PROTOCOL: object = typing.Protocol
COMPARED = frozenset({*SCALARS, *SCALAR_TYPES})
"""The types whose values are compared. Others may have no useful ``==``."""
BYTES = (bytes, bytearray, memoryview)
COLLECTIONS = (list, tuple, set, frozenset)


class Change(NamedTuple):
    """A part of a value that arrives changed, and a description of the change."""

    sent: Any
    text: str
    is_open: bool = False
    """Whether no annotation names a type in its place."""
    is_value: bool = False
    """Whether only its value changes."""
    is_subclass: bool = False
    """Whether it arrives as its base class."""


class _Place(NamedTuple):
    """A part of a value. Its annotation is looked up only if a type differs."""

    parent: _Place | None
    find: Callable[[Any], Sequence[Any]]
    is_raw: bool = False
    """Whether the sender passed a dict for a record, whose validators may change the values."""
    loses_zones: bool = False
    """Of the whole value: whether it is written without the names of time zones."""

    @property
    def root(self) -> _Place:
        return self if self.parent is None else self.parent.root

    def hints(self) -> list[Any]:
        outer = [None] if self.parent is None else self.parent.hints()
        return [each for hint in outer for part in self.find(hint) for each in alternatives(part)]


def first_change(sent: Any, received: Any, hint: Any, *, loses_zones: bool) -> Change | None:
    """``None`` if each part arrives as it was sent, or as the type that ``hint`` asks for. Unless
    the encoding ``loses_zones``, a changed time zone is the work of the program's validators."""
    return _change(sent, received, _Place(None, lambda _: [hint], loses_zones=loses_zones))


def with_article(kind: type) -> str:
    """``an int``, ``a UUID``."""
    name = kind.__name__
    return f"an {name}" if re.match("[AEIOaeio]|U[np]", name) else f"a {name}"


def _change(sent: Any, received: Any, place: _Place) -> Change | None:
    kind = type(sent)
    if kind is not type(received) and (kind, type(received)) != (tuple, list):
        if (change := _type_change(sent, received, place)) is not None:
            return change
        place = place._replace(
            is_raw=place.is_raw or isinstance(sent, dict) != isinstance(received, dict)
        )
    elif kind in COMPARED:
        if kind not in SCALARS and zone_name(sent) and place.root.loses_zones:
            return Change(sent, "a datetime would lose its time zone")
        if place.is_raw or _is_equal(sent, received):
            return None
        return Change(sent, f"{with_article(kind)} would arrive with another value", is_value=True)
    elif is_scalar_type(kind) and getattr(sent, "__dict__", {}) != getattr(
        received, "__dict__", {}
    ):
        return Change(sent, f"{with_article(kind)} would lose its attributes")
    if isinstance(sent, COLLECTIONS) and isinstance(received, COLLECTIONS):
        return _first(_item_changes(sent, received, place))
    if isinstance(sent, Mapping) and isinstance(received, Mapping):
        return _first(_entry_changes(sent, received, place))
    return _first(_field_changes(_without_defaults(sent), _fields(received), place))


def _first(changes: Iterable[Change | None]) -> Change | None:
    return next(filter(None, changes), None)


def _is_equal(sent: Any, received: Any) -> bool:
    """NaN equals nothing, and a time in a repeated DST hour equals none in another zone."""
    return str(sent) == str(received) or sent == received


def _are_same_scalars(sent: Iterable[Any], received: Iterable[Any]) -> bool:
    """A shortcut for flat containers and records."""
    kinds = [*map(type, sent)]
    return SCALARS.issuperset(kinds) and kinds == [*map(type, received)] and [*sent] == [*received]


def _item_changes(sent: Any, received: Any, place: _Place) -> Iterator[Change | None]:
    if isinstance(sent, (set, frozenset)) or isinstance(received, (set, frozenset)):
        sent, received = _paired(sent, received)
    if len(sent) != len(received) and not place.is_raw:
        yield Change(sent, "a collection would arrive with other items")
    if not _are_same_scalars(sent, received):
        for index, pair in enumerate(zip(sent, received, strict=False)):
            yield _change(*pair, _Place(place, _at(item_hints, index), place.is_raw))


def _paired(sent: Iterable[Any], received: Iterable[Any]) -> tuple[list[Any], list[Any]]:
    """The members of two collections of which one has no order; equal members are paired."""
    try:
        own, others = dict.fromkeys(sent), {each: each for each in received}
    except TypeError:  # not hashable
        return sorted(sent, key=str), sorted(received, key=str)
    same = [each for each in own if each in others]
    rest = sorted((each for each in own if each not in others), key=str)
    return [*same, *rest], [*map(others.pop, same), *sorted(others, key=str)]


def _entry_changes(sent: Any, received: Any, place: _Place) -> Iterator[Change | None]:
    if {str}.issuperset(map(type, sent)) and sent.keys() == received.keys():
        yield from _field_changes(sent, received, place)
        return
    if len(sent) != len(received) and not place.is_raw:
        yield Change(sent, "a dict would arrive with other keys")
    for key, other in zip(sent, received, strict=False):
        yield _change(key, other, _Place(place, key_hints, place.is_raw))
        yield _change(
            sent[key], received[other], _Place(place, _at(value_hints, key), place.is_raw)
        )


def _field_changes(
    sent: Mapping[str, Any], received: Mapping[str, Any], place: _Place
) -> Iterator[Change | None]:
    if [*sent] == [*received] and _are_same_scalars(sent.values(), received.values()):
        return
    for name, value in sent.items():
        other = received.get(name, value)
        if other is value or (
            type(value) is type(other) and type(value) in SCALARS and value == other
        ):
            continue
        change = _change(value, other, _Place(place, _at(value_hints, name), place.is_raw))
        yield change and change._replace(text=f"in {name!r}, {change.text}")


def _at(find: Callable[[Any, Any], Sequence[Any]], key: object) -> Callable[[Any], Sequence[Any]]:
    return lambda hint: find(hint, key)


def _fields(value: Any) -> Mapping[str, Any]:
    """The parts of a record or a dict; empty for any other value."""
    if isinstance(value, Mapping):
        return value
    kind = type(value)
    if hasattr(kind, "model_fields"):  # pydantic
        fields = {name: each for name, each in vars(value).items() if name in kind.model_fields}
        return fields | (value.model_extra or {})
    return vars(value) if hasattr(kind, "parse_obj") else record_fields(value) or {}


def _without_defaults(record: Any) -> Mapping[str, Any]:
    """pydantic does not validate a default, so the receiver may get it in its validated form."""
    fields = _fields(record)
    declared = getattr(type(record), "model_fields", {})
    unset = (name for name in declared if name not in record.model_fields_set)
    defaults = {name for name in unset if fields.get(name) is declared[name].default}
    return {k: v for k, v in fields.items() if k not in defaults} if defaults else fields


def _type_change(sent: Any, received: Any, place: _Place) -> Change | None:
    hints = place.hints()
    kinds = [typing.get_origin(hint) or hint for hint in hints]
    is_open = not hints or any(map(_is_open, kinds))
    if _may_arrive_as(sent, received, kinds, is_open=is_open):
        return None
    text = f"{with_article(type(sent))} would arrive as {with_article(type(received))}"
    is_subclass = type(received) not in PLAIN_TYPES and isinstance(sent, type(received))
    return Change(sent, text, is_open, is_subclass=is_subclass)


def _is_open(kind: Any) -> bool:
    """Whether an annotation accepts values of many types, and so restores none."""
    if kind is Any or kind is object or isinstance(kind, (Unresolved, typing.TypeVar)):
        return True
    return isinstance(kind, type) and PROTOCOL in kind.__bases__


def _may_arrive_as(sent: Any, received: Any, kinds: Sequence[Any], *, is_open: bool) -> bool:
    """Whether the annotation asks for the type of ``received``, and nothing is lost on the way."""
    if hasattr(received, "__html__") and not hasattr(sent, "__html__"):
        return False  # the text would become trusted HTML
    if type(sent) in (ExactNumber, msgspec.Raw):  # JSON text
        return True
    builtin = builtin_value(sent)
    if builtin is not sent and type(builtin) is type(received):
        return True
    if is_open or received is None:
        return False
    if type(sent) in PLAIN_TYPES:  # the JSON form of the annotated type
        return type(received) not in SCALARS or type(sent) not in kinds
    if type(sent) in kinds or isinstance(sent, BYTES) != isinstance(received, BYTES):
        return False
    if type(received) in PLAIN_TYPES:
        named = [kind for kind in kinds if isinstance(kind, type) and kind not in PLAIN_TYPES]
        if any(kind in type(sent).__mro__ for kind in named):
            return False
        return typing.Literal in kinds or any(_is_instance(received, kind) for kind in kinds)
    return isinstance(sent, Mapping) or not (_fields(sent) or hasattr(sent, "_fields"))


def _is_instance(value: object, kind: Any) -> bool:
    if hasattr(kind, "__required_keys__"):  # a TypedDict
        return isinstance(value, dict)
    return isinstance(kind, type) and (
        isinstance(value, kind) or (kind, type(value)) == (float, int)
    )
