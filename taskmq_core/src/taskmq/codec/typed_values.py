"""Tags: the JSON form of a value that has to keep its type without an annotation.

A tag is written as ``{"$type": name, "value": ...}``. Decoding one calls only the functions of this
module and those that the program has registered.
"""

from __future__ import annotations

import base64
import datetime
import json
import math
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Any, NoReturn
from uuid import UUID

import msgspec

from taskmq.base.datetime_classes import REAL_CLASSES
from taskmq.errors import DecodeError, EncodeError, UnstorableResult

__all__ = [
    "DECODERS",
    "FACTORIES",
    "HANDLE",
    "QUOTED_TAG",
    "SCALAR_TYPES",
    "TAG",
    "UNSTORABLE",
    "VALUE",
    "Tag",
    "escaped",
    "in_zone",
    "json_key",
    "tag_of_dict",
    "tag_of_scalar",
    "tag_of_zoned",
    "untagged",
    "with_tagged_text",
    "zone_name",
]

TAG, VALUE = "$type", "value"
HANDLE, UNSTORABLE = "$handle", "$unstorable"
QUOTED_TAG = b'"$type":'
FACTORIES: dict[Any, str] = {
    None: "none",
    **{each: each.__name__ for each in (Counter, Decimal, dict, float, int, list, set, str)},
}
"""The name of each ``default_factory`` that a ``defaultdict`` can keep."""
_FACTORIES_BY_NAME = {name: factory for factory, name in FACTORIES.items()}


class Tag:
    """A tag that has not been written yet. Unlike a dict, it cannot be confused with user data."""

    __slots__ = ("name", "value")

    def __init__(self, name: str, value: object) -> None:
        self.name, self.value = name, value

    def __repr__(self) -> str:
        return f"Tag({self.name!r}, {self.value!r})"  # the members of a set are sorted by it

    def as_dict(self) -> dict[str, object]:
        return {TAG: self.name, VALUE: self.value}


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def zone_name(value: Any) -> str | None:
    """The name of a datetime's time zone, such as ``Europe/Berlin``, if it has one."""
    zone = value.tzinfo if type(value) is REAL_CLASSES["datetime"] else None
    name = getattr(zone, "key", None)  # zoneinfo, and dateutil from 4.0 on
    return name if isinstance(name, str) else None


def in_zone(text: str, name: str) -> datetime.datetime:
    """ISO 8601 text as a datetime in a zone. A time that DST skips keeps its wall clock time."""
    from zoneinfo import ZoneInfo  # slow to import, and few jobs need it

    moment: datetime.datetime = REAL_CLASSES["datetime"].fromisoformat(text)
    zone = ZoneInfo(name)
    for fold in (0, 1):
        if (local := moment.replace(tzinfo=zone, fold=fold)).utcoffset() == moment.utcoffset():
            return local
    return moment.astimezone(zone)


def _raise_unstorable(reason: str) -> NoReturn:
    raise UnstorableResult(reason)


def _dict_of(entries: list[Any]) -> dict[Any, Any]:
    return dict(each.popitem() if isinstance(each, dict) else each for each in entries)


_DATES = {f"${name}": REAL_CLASSES[name] for name in ("datetime", "date", "time")}
_SCALARS: dict[type, tuple[str, Callable[[Any], str]]] = {
    **{kind: (tag, kind.isoformat) for tag, kind in _DATES.items()},
    REAL_CLASSES["timedelta"]: ("$timedelta", msgspec.to_builtins),
    Decimal: ("$decimal", str),
    UUID: ("$uuid", str),
    bytes: ("$bytes", _base64),
    bytearray: ("$bytearray", _base64),
}
"""``datetime`` comes before ``date``, its base class."""
SCALAR_TYPES = tuple(_SCALARS)
DECODERS: dict[str, Callable[[Any], Any]] = {
    **{tag: kind.fromisoformat for tag, kind in _DATES.items()},
    "$zoned": lambda parts: in_zone(*parts),
    "$timedelta": lambda text: msgspec.convert(text, REAL_CLASSES["timedelta"]),
    "$decimal": Decimal,
    "$uuid": UUID,
    "$bytes": base64.b64decode,
    "$bytearray": lambda text: bytearray(base64.b64decode(text)),
    "$float": float,
    "$text": lambda text: base64.b64decode(text).decode(errors="surrogatepass"),
    "$tuple": tuple,
    "$set": set,
    "$frozenset": frozenset,
    "$dict": _dict_of,
    "$OrderedDict": OrderedDict,
    "$Counter": Counter,
    "$defaultdict": lambda parts: defaultdict(_FACTORIES_BY_NAME[parts[0]], parts[1]),
    UNSTORABLE: _raise_unstorable,
}


def tag_of_scalar(value: object) -> Tag | None:
    """For NaN, an infinity or an instance of the `SCALAR_TYPES`; ``None`` for any other value."""
    if isinstance(value, float):
        return None if math.isfinite(value) else Tag("$float", float.__repr__(value))
    for kind, (name, encode) in _SCALARS.items():
        if isinstance(value, kind):
            return Tag(name, encode(value))
    return None


def tag_of_zoned(value: Any) -> Tag | None:
    """For a datetime in a named time zone. With only its offset, adding days would ignore DST.
    Raises `EncodeError` for a time in such a zone, which has no offset."""
    if type(value) is REAL_CLASSES["time"] and value.tzinfo and value.utcoffset() is None:
        raise EncodeError("a time would lose its time zone: pass the zone's name separately")
    name = zone_name(value)
    return Tag("$zoned", [value.isoformat(), name]) if name else None


def tag_of_dict(items: list[tuple[Any, Any]]) -> Tag:
    """For a dict that cannot be a JSON object. A text key stays a key, which masking looks for."""
    return Tag("$dict", [{k: v} if type(k) is str and k != TAG else [k, v] for k, v in items])


def escaped(tree: Any) -> Any:
    """A JSON value with tags, in which each dict that looks like a tag is wrapped in one."""
    if type(tree) is Tag:
        return Tag(tree.name, escaped(tree.value))
    if isinstance(tree, (list, tuple)):
        return list(map(escaped, tree))
    if not isinstance(tree, dict):
        return tree
    items = [(key, escaped(item)) for key, item in tree.items()]
    return tag_of_dict(items) if TAG in tree else dict(items)


def with_tagged_text(tree: Any) -> Any:
    """Tag the text that UTF-8 cannot hold, such as an undecodable file name."""
    if type(tree) is Tag:
        return Tag(tree.name, with_tagged_text(tree.value))
    if isinstance(tree, dict):
        return {key: with_tagged_text(item) for key, item in tree.items()}
    if isinstance(tree, (list, tuple)):
        return list(map(with_tagged_text, tree))
    if isinstance(tree, str):
        try:
            tree.encode()
        except UnicodeEncodeError:
            return Tag("$text", _base64(tree.encode(errors="surrogatepass")))
    return tree


def untagged(value: Any, decoders: Mapping[str, Callable[[Any], Any]]) -> Any:
    """A decoded JSON value with its tags restored. Raises `DecodeError` for an unknown tag."""
    if type(value) is list:
        return [untagged(item, decoders) for item in value]
    if type(value) is not dict:
        return value
    if TAG not in value:
        return {key: untagged(item, decoders) for key, item in value.items()}
    if value[TAG] not in decoders:
        raise DecodeError(f"type {value[TAG]!r} is not registered in this app")
    return decoders[value[TAG]](untagged(value[VALUE], decoders))


def json_key(key: Any) -> Any:
    """A dict key as the standard library writes it: ``1`` is ``"1"``, ``None`` is ``"null"``."""
    return json.dumps(key) if key is None or isinstance(key, (int, float)) else key
