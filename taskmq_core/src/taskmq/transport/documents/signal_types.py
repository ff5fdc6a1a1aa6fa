"""Record the ``type=`` of a wait, so that a sender without the task's code can check a value.

The record is never stricter than the type. Parts that it cannot describe accept any value, and the
worker checks those.
"""

from __future__ import annotations

import decimal
import enum
import json
import operator
import uuid
from functools import reduce
from types import GenericAlias
from typing import Any, Literal

import msgspec
from msgspec import inspect

from taskmq.base.datetime_classes import REAL_CLASSES
from taskmq.codec.argument_conversion import convert
from taskmq.codec.type_adapters import TypeAdapters
from taskmq.errors import DecodeError

from .step_records import Shape

__all__ = ["mismatch", "shape_of", "text_of"]

ANY = Shape("any")
MAX_DEPTH = 4
SCALARS: dict[type[inspect.Type], type] = {
    inspect.NoneType: type(None),
    inspect.BoolType: bool,
    inspect.IntType: int,
    inspect.FloatType: float,
    inspect.StrType: str,
    inspect.DateTimeType: REAL_CLASSES["datetime"],
    inspect.DateType: REAL_CLASSES["date"],
    inspect.UUIDType: uuid.UUID,
    inspect.DecimalType: decimal.Decimal,
}
BY_NAME = {kind.__name__: kind for kind in SCALARS.values()}


def shape_of(hint: object, adapters: TypeAdapters) -> Shape | None:
    """``None`` if a sender could check nothing."""
    if hint is None or adapters.decoder(hint) is not None:
        return None
    try:
        shape = _shape(inspect.type_info(hint), MAX_DEPTH)
    except (TypeError, NameError):  # the conversion of a value reports it
        return None
    return None if shape == ANY else shape


def mismatch(shape: Shape, value: object) -> str:
    """Why a JSON value does not fit; empty if it does."""
    try:
        convert(value, _type(shape))
    except DecodeError as error:
        return str(error)
    return ""


def text_of(shape: Shape) -> str:
    """For people: ``bool``, ``"yes" | "no"`` or ``{"ok": bool, "note"?: str}``."""
    parts = [text_of(part) for part in shape.parts]
    match shape.kind:
        case "union":
            return " | ".join(parts)
        case "literal":
            return " | ".join(json.dumps(value, ensure_ascii=False) for value in shape.values)
        case "list":
            return f"[{parts[0]}, …]"
        case "object":
            marks = ["" if name in shape.required else "?" for name in shape.values]
            fields = zip(shape.values, marks, parts, strict=True)
            return "{" + ", ".join(f'"{name}"{mark}: {part}' for name, mark, part in fields) + "}"
    return "null" if shape.kind == "NoneType" else shape.kind


def _shape(info: inspect.Type, depth: int) -> Shape:
    if type(info) in SCALARS:
        return Shape(SCALARS[type(info)].__name__)
    if not depth:
        return ANY
    match info:
        case inspect.Metadata():
            return _shape(info.type, depth)
        case inspect.LiteralType():
            return Shape("literal", values=info.values)
        case inspect.EnumType() if _is_closed(info.cls):
            return Shape("literal", values=tuple(member.value for member in info.cls))
        case inspect.UnionType():
            parts = tuple(_shape(each, depth - 1) for each in info.types)
            is_ambiguous = ANY in parts or sum(part.kind == "object" for part in parts) > 1
            return ANY if is_ambiguous else Shape("union", parts)
        case inspect.ListType() | inspect.SetType() | inspect.VarTupleType():
            return Shape("list", (_shape(info.item_type, depth - 1),))
        case inspect.DictType():
            return Shape("dict")
        case inspect.DataclassType() | inspect.TypedDictType():
            return _object(info.fields, depth)
        case inspect.StructType() if not info.array_like:
            return _object(info.fields, depth)
    return ANY


def _is_closed(kind: type[enum.Enum]) -> bool:
    """Whether an enum accepts only its members' values, and a ``Literal`` can list those."""
    is_open = any("_missing_" in vars(base) for base in kind.__mro__ if base is not enum.Enum)
    return not is_open and all(type(member.value) in (str, int) for member in kind)


def _object(fields: tuple[inspect.Field, ...], depth: int) -> Shape:
    parts = tuple(_shape(field.type, depth - 1) for field in fields)
    required = tuple(field.encode_name for field in fields if field.required)
    return Shape("object", parts, tuple(field.encode_name for field in fields), required)


def _type(shape: Shape) -> Any:
    parts = [_type(part) for part in shape.parts]
    match shape.kind:
        case "union":
            return reduce(operator.or_, parts)
        case "literal":
            return Literal[shape.values]
        case "list":
            return GenericAlias(list, parts[0])
        case "dict":
            return dict
        case "object":
            names = {f"f{number}": str(name) for number, name in enumerate(shape.values)}
            fields = [
                (own, part) if name in shape.required else (own, part, None)
                for (own, name), part in zip(names.items(), parts, strict=True)
            ]
            return msgspec.defstruct("Value", fields, rename=names, kw_only=True)
    return BY_NAME.get(shape.kind, Any)
