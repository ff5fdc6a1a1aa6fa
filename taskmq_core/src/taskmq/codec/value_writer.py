"""Turn Python values into JSON values: plain, with tags, or as Celery's JSON does."""

from __future__ import annotations

import enum
import math
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable, Iterable, Mapping
from operator import is_
from typing import Any

import msgspec

from taskmq.base.set_order import in_stable_order
from taskmq.errors import EncodeError

from .exact_numbers import ExactNumber
from .plain_json import SCALARS
from .standard_types import (
    FINITE,
    FROZEN_DICTS,
    advice_for,
    builtin_value,
    plain_scalar,
    record_fields,
)
from .type_adapters import TypeAdapter, TypeAdapters, Unset
from .typed_values import (
    FACTORIES,
    SCALAR_TYPES,
    Tag,
    json_key,
    tag_of_dict,
    tag_of_scalar,
    tag_of_zoned,
    zone_name,
)

__all__ = ["CeleryWriter", "Registered", "TaggingWriter", "Writer"]

Registered = Mapping[type, tuple[str, Callable[[Any], Any]]]
"""The tag's name and the encoder of each type that the program has registered."""
UNCHANGED = (ExactNumber, Tag, msgspec.Raw)


class Writer:
    """Writes plain JSON, for an annotation to restore. Only registered types get a tag."""

    def __init__(self, types: Registered, adapters: TypeAdapters, unset: Unset = "ignore") -> None:
        self._types, self._adapters, self._unset = types, adapters, unset

    def tree_of(self, value: Any, *, sort_sets: bool = False) -> Any:
        """A JSON value, which may contain `Tag` objects. With ``sort_sets``, equal sets at any
        depth are written alike in all processes. Raises `EncodeError`."""
        try:
            return self._write(self._with_sorted_sets(value) if sort_sets else value)
        except EncodeError:
            raise
        except Exception as error:  # of msgspec, an adapter or a registered function
            raise EncodeError(f"cannot encode: {error}") from error

    def _with_sorted_sets(self, value: Any) -> Any:
        """``value`` itself if it has no set. A record that has one becomes a dict."""
        if type(value) in SCALARS or type(value) in self._types:
            return value
        if isinstance(value, (set, frozenset)):
            return in_stable_order([self.tree_of(each, sort_sets=True) for each in value])
        if isinstance(value, (list, tuple)):
            items = [*map(self._with_sorted_sets, value)]
            return value if all(map(is_, items, value)) else items
        if (fields := self._fields(value)) is None:
            return value
        items = [*map(self._with_sorted_sets, fields.values())]
        is_same = all(map(is_, items, fields.values()))
        return value if is_same else dict(zip(fields, items, strict=True))

    def _fields(self, value: Any) -> Mapping[Any, Any] | None:
        if isinstance(value, (dict, FROZEN_DICTS)):
            return dict(value)
        adapter = self._adapters.find(type(value))
        if adapter is not None and adapter.dump is not None:
            return {"fields": adapter.dump(value)}
        return record_fields(value)

    def _write(self, value: Any) -> Any:
        kind = type(value)
        if kind in self._types:
            name, encode = self._types[kind]
            return Tag(name, self._registered(encode(value)))
        if kind in FINITE or kind in UNCHANGED:
            return value
        if kind is list or kind is tuple:
            return self._items(value)
        return self._other(value)

    def _registered(self, encoded: Any) -> Any:
        """A registered decoder expects the JSON value of what its encoder returned."""
        return Writer(self._types, self._adapters)._write(encoded)

    def _items(self, items: Iterable[Any]) -> Any:
        return list(map(self._write, items)) if self._types else self._builtins(items)

    def _other(self, value: Any) -> Any:
        if self._types and isinstance(value, dict):
            return {self._key(key): self._write(item) for key, item in value.items()}
        if isinstance(value, (set, frozenset)):
            return self._items(in_stable_order(value))
        return self._builtins(value)

    def _key(self, key: Any) -> Any:
        return key if type(key) is str else next(iter(self._builtins({key: None})))

    def _builtins(self, value: Any) -> Any:
        return msgspec.to_builtins(
            value, str_keys=True, builtin_types=UNCHANGED, enc_hook=self._unknown
        )

    def _unknown(self, value: Any) -> Any:
        """The JSON form of a type that msgspec does not know."""
        if type(value) in self._types:
            return self._write(value)
        adapter = self._adapters.find(type(value))
        if adapter is not None:
            return self._adapted(adapter, value)
        if (builtin := builtin_value(value)) is not value:
            return builtin
        kind = f"{type(value).__module__}.{type(value).__qualname__}"
        raise EncodeError(f"cannot encode a {kind}; {advice_for(value)}")

    def _adapted(self, adapter: TypeAdapter, value: Any) -> Any:
        return self._noted(adapter, value, adapter.encode(value))

    def _noted(self, adapter: TypeAdapter, value: Any, plain: Any) -> Any:
        if adapter.note_unset is not None and self._unset != "ignore":
            adapter.note_unset(value, plain, self._unset)
        return plain


class TaggingWriter(Writer):
    """Tags the standard types. Any other type is written as plain JSON, and noted."""

    def __init__(self, types: Registered, adapters: TypeAdapters, unset: Unset = "ignore") -> None:
        super().__init__(types, adapters, unset)
        self.records: list[Any] = []
        """The records that were written as dicts, and the named tuples."""
        self.simplified: list[Any] = []
        """The other values whose type was not written, such as paths."""

    def _items(self, items: Iterable[Any]) -> Any:
        return list(map(self._write, items))

    def _other(self, value: Any) -> Any:
        kind = type(value)
        if kind is float:
            return value if math.isfinite(value) else tag_of_scalar(value)
        if isinstance(value, dict):
            return self._dict(value)
        if kind in SCALAR_TYPES:
            return tag_of_zoned(value) or tag_of_scalar(value)
        if kind is set or kind is frozenset:
            return Tag(f"${kind.__name__}", list(map(self._hashable, in_stable_order(value))))
        if (builtin := builtin_value(value)) is not value and self._adapters.custom(kind) is None:
            return self._write(builtin)
        if isinstance(value, tuple):
            self.records.append(value)
            return self._items(value)
        adapter = self._adapters.find(kind)
        if adapter is not None and adapter.dump is not None:
            self.records.append(value)
            try:
                return self._write(self._noted(adapter, value, adapter.dump(value)))
            except EncodeError:  # a field has a type that only the adapter knows
                self.simplified.append(value)
                plain = _with_zones(adapter.encode(value), adapter.dump(value))
                return self._write(self._noted(adapter, value, plain))
        if (fields := record_fields(value)) is not None:
            self.records.append(value)
            return self._write(_as_json_record(value, fields))
        self.simplified.append(value)
        if isinstance(value, FROZEN_DICTS):
            return self._dict(dict(value))
        if isinstance(value, (list, set, frozenset)):
            return self._items(value)
        return self._write(self._builtins(value))

    def _dict(self, value: dict[Any, Any]) -> Any:
        kind = type(value)
        pairs = value.items() if isinstance(value, OrderedDict) else dict.items(value)
        if {str}.issuperset(map(type, value)):
            written: Any = {key: self._write(item) for key, item in pairs}
        else:
            items = [(self._hashable(key), self._write(item)) for key, item in pairs]
            is_object = all(type(key) is str for key, _ in items)
            written = dict(items) if is_object else tag_of_dict(items)
        if kind is OrderedDict or kind is Counter:
            return Tag(f"${kind.__name__}", written)
        if type(value) is defaultdict and value.default_factory in FACTORIES:
            return Tag("$defaultdict", [FACTORIES[value.default_factory], written])
        if kind is not dict:
            self.simplified.append(value)
        return written

    def _hashable(self, value: Any) -> Any:
        """A key or a member of a set. It must not arrive as a list or a dict."""
        if type(value) is tuple:
            return Tag("$tuple", list(map(self._hashable, value)))
        written = self._write(value)
        if isinstance(written, (list, dict)):
            raise EncodeError(
                f"a {type(value).__name__} in a set or as a key needs an annotation that names "
                "its type, or app.register_codec"
            )
        return written


class CeleryWriter(Writer):
    """For ``serializer="typed"``: keys become text, ``__json__`` is called, and enums and
    subclasses become their plain values."""

    def _registered(self, encoded: Any) -> Any:
        return self._write(encoded)

    def _items(self, items: Iterable[Any]) -> Any:
        return list(map(self._write, items))

    def _other(self, value: Any) -> Any:
        if isinstance(value, dict):
            return {self._key(key): self._write(item) for key, item in value.items()}
        if isinstance(value, (list, tuple, set, frozenset)):
            return self._items(value)
        if tag := tag_of_scalar(value):
            return tag
        if (simple := _simplified(value)) is not value:
            return self._write(simple)
        return value if type(value) is float else self._write(self._builtins(value))

    def _key(self, key: Any) -> Any:
        return key if type(key) is str else super()._key(json_key(_simplified(key)))

    def _adapted(self, adapter: TypeAdapter, value: Any) -> Any:
        if adapter.is_checked and plain_scalar(value) is value:
            raise EncodeError(
                f"cannot encode a {type(value).__name__} here: annotate the task's parameter or "
                f"result with its type, or pass it as a {type(adapter.encode(value)).__name__}"
            )
        return super()._adapted(adapter, value)


def _simplified(value: Any) -> Any:
    if isinstance(value, enum.Enum):
        return value.value
    plain = plain_scalar(value)
    return value.__json__() if plain is value and hasattr(value, "__json__") else plain


def _with_zones(plain: Any, typed: Any) -> Any:
    """A JSON value with the zoned datetimes of ``typed``, which has the same layout."""
    if isinstance(plain, dict) and isinstance(typed, dict) and len(plain) == len(typed):
        return dict(zip(plain, map(_with_zones, plain.values(), typed.values()), strict=True))
    if isinstance(plain, list) and isinstance(typed, (list, tuple)) and len(plain) == len(typed):
        return list(map(_with_zones, plain, typed))
    return typed if zone_name(typed) else plain


def _as_json_record(record: object, fields: dict[str, Any]) -> Any:
    """The fields of a record in the layout that msgspec reads."""
    if isinstance(record, msgspec.Struct):
        config = record.__struct_config__
        tag = {} if config.tag_field is None else {config.tag_field: config.tag}
        fields = tag | fields
        if config.array_like:
            return list(fields.values())
    return {name: each for name, each in fields.items() if each is not msgspec.UNSET}
