"""Restore the types of a cursor that JSON has turned into text and lists.

The types are stored beside the value, so the task's own serializer still encodes it.
"""

from __future__ import annotations

from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec

from taskmq.base.datetime_classes import REAL_CLASSES
from taskmq.codec.typed_values import zone_name

__all__ = ["NATIVE", "TYPES", "is_storable", "plain_cursor", "restore_cursor"]

NATIVE = (str, int, float, bool, type(None))
TYPES: dict[str, type] = {
    **REAL_CLASSES,
    "decimal": Decimal,
    "uuid": UUID,
    "bytes": bytes,
}
SEQUENCES: dict[str, type] = {"tuple": tuple, "list": list}


def _name_of(value: object, table: dict[str, type]) -> str | None:
    return next((name for name, kind in table.items() if isinstance(value, kind)), None)


def is_storable(value: object) -> bool:
    """Whether a single value keeps its type."""
    return type(value) in NATIVE or _name_of(value, TYPES) is not None


def plain_cursor(value: Any, *, has_tags: bool = False) -> tuple[object, object]:
    """The value in JSON's types, and what `restore_cursor` needs. Other types stay as they are, and
    so does a datetime in a named zone if the serializer ``has_tags``."""
    if type(value) in NATIVE or (has_tags and zone_name(value)):
        return value, None
    if isinstance(value, UUID):  # asyncpg has its own subclass
        return str(value), "uuid"
    if (name := _name_of(value, TYPES)) is not None:
        return (msgspec.to_builtins(value), name) if type(value) is TYPES[name] else (value, None)
    if (name := _name_of(value, SEQUENCES)) is not None:
        parts = [plain_cursor(each, has_tags=has_tags) for each in value]
        return [part for part, _ in parts], [name, *(types for _, types in parts)]
    if isinstance(value, dict) and all(type(key) is str for key in value):
        fields = {key: plain_cursor(each, has_tags=has_tags) for key, each in value.items()}
        return {key: each[0] for key, each in fields.items()}, {k: v[1] for k, v in fields.items()}
    return value, None


def restore_cursor(value: Any, types: Any) -> Any:
    """The reverse of `plain_cursor`."""
    if isinstance(types, str):
        return msgspec.convert(value, TYPES[types])
    if isinstance(types, list):
        return SEQUENCES[types[0]](map(restore_cursor, value, types[1:]))
    if isinstance(types, dict):
        return {key: restore_cursor(each, types[key]) for key, each in value.items()}
    return value
