"""Copy, encode and restore the values in a loop's state, with their types and shared references.

An encoded value is one of JSON's scalars, or a list that starts with the name of a type. So every
serializer stores it unchanged.
"""

from __future__ import annotations

import math
from collections import Counter, OrderedDict, defaultdict, deque
from decimal import Decimal
from typing import Any, NamedTuple
from uuid import UUID

from taskmq.codec.standard_types import builtin_value
from taskmq.codec.typed_values import in_zone, zone_name
from taskmq.errors import DecodeError, EncodeError

from .cursors import NATIVE, TYPES, plain_cursor, restore_cursor

__all__ = ["MAPPINGS", "Copier", "Copy", "Originals", "Restorer", "flatten"]

SCALARS = frozenset({*NATIVE, *TYPES.values()})
MAPPINGS = (dict, defaultdict, Counter, OrderedDict)
MUTABLE = (*MAPPINGS, list, set, deque)
CONTAINERS = (*MUTABLE, tuple, frozenset)
BY_NAME: dict[str, Any] = {each.__name__: each for each in (*CONTAINERS, int, float, str, Decimal)}
NAMES = {kind: name for name, kind in BY_NAME.items()}
SMALL = 200
"""A state with at most this many values is copied whole each time."""


Originals = dict[int, tuple[Any, Any]]
"""By `id`: a container of the program, and its last copy."""


class Copy(NamedTuple):
    value: Any
    in_place: frozenset[int] = frozenset()
    """The `id` of each part whose container a later run will have too. One that the program has
    replaced must not be filled: it may be other data, as in ``{"best": rows[0]}``."""


class Copier:
    """Makes successive deep copies of one value. They share the parts that are still equal, since
    comparing is much faster than copying."""

    def __init__(self) -> None:
        self._copies: Originals = {}
        self._size = self._max_copies = 0

    def originals(self) -> Originals:
        """The containers as of the last copy."""
        return self._copies.copy()

    def copy(self, value: object, originals: Originals) -> Copy:
        """Raises `EncodeError`."""
        is_fresh = self._size <= SMALL or len(self._copies) > self._max_copies
        if is_fresh:
            self._copies, self._size = {}, 0
        try:
            copy = self._copy(value)
        except RecursionError:
            raise EncodeError("it contains itself") from None
        if is_fresh:
            self._max_copies = 2 * len(self._copies) + 16
        kept = self._copies.keys() & originals.keys()
        return Copy(copy, frozenset(id(self._copies[each][1]) for each in kept))

    def _copy(self, value: Any) -> Any:
        kind = type(value)
        if kind in SCALARS or isinstance(value, UUID):
            return value
        if kind not in CONTAINERS:
            if type(builtin_value(value)) in SCALARS:
                return value
            raise EncodeError(
                f"it contains a {kind.__name__}. Use numbers, text, bytes, dates, times, decimals "
                "and UUIDs, in dicts, lists, tuples and sets"
            )
        _, last = self._copies.get(id(value), (None, None))
        if last is not None and _is_unchanged(value, last):
            return last
        self._size += len(value)
        if kind in MAPPINGS:
            self._copy_all(value)  # checks the keys
            copy = value.copy()
            if not SCALARS.issuperset(map(type, value.values())):
                for key, each in value.items():
                    copy[key] = self._copy(each)
        elif kind is list and last and _is_unchanged(value[: len(last)], last):
            copy = last + self._copy_all(value[len(last) :])
        elif kind is deque:
            copy = deque(self._copy_all(value), value.maxlen)
        else:
            copy = kind(self._copy_all(value))
        self._copies[id(value)] = value, copy
        return copy

    def _copy_all(self, values: Any) -> Any:
        return values if SCALARS.issuperset(map(type, values)) else list(map(self._copy, values))


def _is_unchanged(value: Any, copy: Any) -> bool:
    try:
        return len(value) == len(copy) and bool(value == copy)
    except (TypeError, ValueError):  # such as an array, which the copy then refuses
        return False


def flatten(copy: Copy) -> Any:
    return _flatten(copy.value, copy.in_place, {})


def _flatten(value: Any, in_place: frozenset[int], numbers: dict[int, int]) -> Any:
    """``numbers`` has those of the mutable containers so far, by `id`."""
    kind = type(value)
    if kind not in CONTAINERS:
        return _flatten_scalar(value if kind in SCALARS else builtin_value(value))
    if id(value) in numbers:
        return ["same", numbers[id(value)]]
    if kind in MUTABLE:
        numbers[id(value)] = len(numbers)
    option = value.maxlen if kind is deque else None
    if kind is defaultdict and value.default_factory is not None:
        option = NAMES.get(value.default_factory, "other")
    parts = [part for pair in value.items() for part in pair] if kind in MAPPINGS else value
    flat = [_flatten(part, in_place, numbers) for part in parts]
    return [kind.__name__, option, id(value) in in_place, *flat]


def _flatten_scalar(value: Any) -> object:
    kind = type(value)
    if (kind is int and abs(value) >= 2**63) or (kind is float and not math.isfinite(value)):
        return [kind.__name__, str(value)]
    if zone := zone_name(value):
        return ["datetime", value.isoformat(), zone]
    plain, name = plain_cursor(value)
    return plain if name is None else [name, plain]


class Restorer:
    """Decodes one value into the program's own containers, which its variables may refer to."""

    def __init__(self) -> None:
        self._containers: list[Any] = []
        self._used: set[int] = set()

    def restore(self, flat: Any, target: Any = None) -> Any:
        """The reverse of `flatten`. ``target`` is the initial value. Raises `DecodeError`."""
        if not isinstance(flat, list):
            return flat
        name, option, *parts = flat
        if name == "same":
            return self._containers[option]
        if name in TYPES:
            return in_zone(option, *parts) if parts else restore_cursor(option, name)
        kind = BY_NAME[name]
        if kind not in CONTAINERS:
            return kind(option)
        is_in_place, *parts = parts
        if kind not in MUTABLE:
            return kind(self._items(parts, target))
        fits = type(target) is kind or not self._containers  # the state itself always does
        is_reused = is_in_place and fits and id(target) not in self._used
        value = target if is_reused else _empty(kind, option, target)
        self._containers.append(value)
        self._used.add(id(value))
        if kind in MAPPINGS:
            self._fill_mapping(parts, value, target.copy() if fits else {})
        else:
            items = self._items(parts, target)
            value.clear()
            (value.update if kind is set else value.extend)(items)
        return value

    def _items(self, parts: list[Any], target: object) -> list[Any]:
        earlier = iter(target if isinstance(target, list | tuple) else ())
        return [self.restore(part, next(earlier, None)) for part in parts]

    def _fill_mapping(
        self, parts: list[Any], target: dict[Any, Any], earlier: dict[Any, Any]
    ) -> None:
        target.clear()
        for flat_key, flat in zip(parts[::2], parts[1::2], strict=True):
            key = self.restore(flat_key)
            has_factory = isinstance(earlier, defaultdict) and earlier.default_factory is not None
            is_made = has_factory and isinstance(flat, list)
            target[key] = self.restore(flat, earlier[key] if is_made else earlier.get(key))


def _empty(kind: Any, option: Any, model: object) -> Any:
    if kind is deque:
        return deque(maxlen=option)
    if option == "other":
        if isinstance(model, defaultdict):
            return defaultdict(model.default_factory)
        raise DecodeError("the function of a defaultdict is not stored. Create it before the loop")
    return kind() if option is None else kind(BY_NAME[option])
