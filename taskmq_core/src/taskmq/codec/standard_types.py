"""JSON forms for common types that msgspec does not know, and advice for those without one.

No library is imported here: a value of its type shows that the program has imported it.
"""

from __future__ import annotations

import dataclasses
import enum
import json
import sys
from collections import Counter, OrderedDict
from collections.abc import Iterator, Mapping
from typing import Any
from uuid import UUID

import msgspec

from taskmq.base.datetime_classes import REAL_CLASSES

__all__ = [
    "DICT_TYPES",
    "FINITE",
    "FROZEN_DICTS",
    "advice_for",
    "builtin_value",
    "is_mapped",
    "is_restored_from_text",
    "is_scalar_type",
    "mapped_state",
    "plain_scalar",
    "record_fields",
    "restore_scalar",
]

SCALARS = (str, int, float)
TEXT_TYPES = {
    "pathlib": ("PurePath",),
    "ipaddress": ("IPv4Address", "IPv6Address", "IPv4Network", "IPv6Network"),
}
"""By module: classes that travel as ``str(value)`` and are restored by ``kind(text)``."""
DICT_TYPES = (OrderedDict, Counter)
FROZEN_DICTS: tuple[type[Mapping[Any, Any]], ...] = ()
if sys.version_info >= (3, 15):
    FROZEN_DICTS = (frozendict,)  # noqa: F821
NUMPY_SCALARS = ("integer", "floating", "bool_")
NUMPY_ABSTRACT = {
    "floating": "float64",
    "integer": "int64",
    "signedinteger": "int64",
    "unsignedinteger": "uint64",
}
"""The type that stands in for each of numpy's classes that have no instances of their own."""
FINITE = frozenset({str, int, bool, type(None)})
"""Types whose every value is valid JSON."""


def _is_subclass(kind: type, module: str, *names: str) -> bool:
    loaded = vars(sys.modules[module]) if module in sys.modules else {}
    return any(issubclass(kind, loaded[name]) for name in names if name in loaded)


def is_mapped(kind: type) -> bool:
    """Whether it is a mapped class of SQLAlchemy's ORM."""
    inspect = getattr(sys.modules.get("sqlalchemy"), "inspect", None)
    return inspect is not None and inspect(kind, raiseerr=False) is not None


def mapped_state(value: object) -> Any:
    """SQLAlchemy's ``InstanceState`` of a mapped object, or None. Evaluates no lazy object."""
    if not is_mapped(type(value)):
        return None
    return sys.modules["sqlalchemy"].inspect(value, raiseerr=False)


def is_scalar_type(kind: type) -> bool:
    """Whether it is a subclass of ``str``, ``int`` or ``float``, or a number of numpy."""
    if kind in (*SCALARS, bool) or issubclass(kind, enum.Enum):
        return False
    if _is_subclass(kind, "numpy", "timedelta64"):  # an integer for numpy, with a unit
        return False
    return issubclass(kind, SCALARS) or _is_subclass(kind, "numpy", *NUMPY_SCALARS)


def plain_scalar(value: Any) -> Any:
    """The equal built-in value of an `is_scalar_type`, or the text of Django's lazy string. Any
    other value is returned as it is."""
    if _is_subclass(type(value), "django.utils.functional", "Promise"):
        value = str(value)
    if not is_scalar_type(type(value)):
        return value
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, (int, float)):
        return int.__int__(value) if isinstance(value, int) else float.__float__(value)
    return float(value) if _is_subclass(type(value), "numpy", "floating") else value.item()


def builtin_value(value: Any) -> Any:
    """The built-in value for a `plain_scalar`, an enum that is text or a number, asyncpg's UUID
    and freezegun's dates. Any other value is returned as it is."""
    kind = type(value)
    if issubclass(kind, enum.Enum):
        return plain_scalar(value.value) if issubclass(kind, SCALARS) else value
    if (plain := plain_scalar(value)) is not value:
        return plain
    if _is_subclass(kind, "asyncpg.pgproto.pgproto", "UUID"):
        return UUID(int=value.int)
    if kind.__module__ == "freezegun.api" and isinstance(value, REAL_CLASSES["date"]):
        real = REAL_CLASSES["datetime" if isinstance(value, REAL_CLASSES["datetime"]) else "date"]
        return real(*value.__reduce_ex__(4)[1])
    return value


def record_fields(value: Any) -> dict[str, Any] | None:
    """The fields of a struct, a dataclass or an attrs class, by their names in JSON."""
    if isinstance(value, msgspec.Struct):
        names = value.__struct_encode_fields__
        return dict(zip(names, msgspec.structs.astuple(value), strict=True))
    if dataclasses.is_dataclass(type(value)):
        names = tuple(field.name for field in dataclasses.fields(value))
    elif hasattr(type(value), "__attrs_attrs__"):
        names = tuple(field.name for field in value.__attrs_attrs__)
    else:
        return None
    return {name: getattr(value, name, msgspec.UNSET) for name in names}


def restore_scalar(kind: type, value: Any) -> Any:
    """The reverse of `plain_scalar`. Raises ``TypeError`` rather than round a value."""
    if issubclass(kind, str):
        accepted: tuple[type, ...] = (str,)
    elif issubclass(kind, float) or _is_subclass(kind, "numpy", "floating"):
        accepted = (int, float)
    else:
        accepted = (int,)
    if isinstance(value, str) and str not in accepted:  # a dict's key, or a stream's field
        value = json.loads(value)
    if not isinstance(value, accepted):
        raise TypeError(f"a {kind.__name__} cannot be made from a {type(value).__name__}")
    if kind.__module__ == "numpy" and kind.__name__ in NUMPY_ABSTRACT:
        kind = vars(sys.modules["numpy"])[NUMPY_ABSTRACT[kind.__name__]]
    return kind(value)


def is_restored_from_text(kind: type) -> bool:
    """Whether it is a path or an IP address."""
    return any(_is_subclass(kind, module, *names) for module, names in TEXT_TYPES.items())


def advice_for(value: object) -> str:
    """What to do about a value that has no JSON form."""
    kind = type(value)
    if _is_subclass(kind, "django.db.models", "Model") or is_mapped(kind):
        return "pass its primary key, and load the row in the task"
    if _is_subclass(kind, "django.utils.functional", "LazyObject"):  # such as request.user
        return "pass the plain value, or the primary key of a model instance"
    if _is_subclass(kind, "django.db.models", "QuerySet"):
        return "pass a list of primary keys, and run the query in the task"
    if _is_subclass(kind, "numpy", "ndarray", "generic"):
        return "pass its tolist(), or register it with app.register_codec"
    if hasattr(kind, "read"):
        return "save its content, and pass the location"
    if issubclass(kind, (Iterator, range, type({}.keys()), type({}.values()))):
        return "pass a list"
    return "register it with app.register_codec"
