"""Find the type that an annotation gives to a part of a value, such as an item or a field."""

from __future__ import annotations

import typing
from collections import abc
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Any

from .annotations import RECORD_MARKS, WRAPPED_TYPE, is_union, named_field_hints

__all__ = ["alternatives", "item_hints", "json_fields", "key_hints", "struct_tag", "value_hints"]


def alternatives(hint: Any) -> Iterator[Any]:
    """The members of a union, without wrappers such as ``Annotated``."""
    if is_union(hint):
        inner = typing.get_args(hint)
    elif typing.get_origin(hint) in (typing.Annotated, typing.Final):
        inner = typing.get_args(hint)[:1]
    elif getattr(hint, "__pydantic_root_model__", False):
        inner = (json_fields(hint)["root"],)
    else:
        inner = tuple(getattr(hint, name) for name in WRAPPED_TYPE if hasattr(hint, name))
    if not inner:
        yield hint
    for each in inner:
        yield from alternatives(each)


def item_hints(hint: Any, index: int) -> Sequence[Any]:
    """The type of an item of a JSON array; empty if ``hint`` names none."""
    kind, arguments = typing.get_origin(hint) or hint, typing.get_args(hint)
    if fields := json_fields(hint):  # a named tuple, or a struct with array_like
        index -= struct_tag(kind)[0] is not None
        return list(fields.values())[index : index + 1]
    if kind is tuple and ... not in arguments:
        return arguments[index : index + 1]
    return () if _is_mapping(kind) else arguments[:1]


def value_hints(hint: Any, key: object) -> Sequence[Any]:
    """The type of a value of a JSON object; empty if ``hint`` names none."""
    if fields := json_fields(hint):
        return [fields[key]] if isinstance(key, str) and key in fields else []
    return typing.get_args(hint)[1:] if _is_mapping(typing.get_origin(hint)) else ()


def key_hints(hint: Any) -> Sequence[Any]:
    """The type of a mapping's keys; empty if ``hint`` names none."""
    return typing.get_args(hint)[:1] if _is_mapping(typing.get_origin(hint)) else ()


def _is_mapping(kind: object) -> bool:
    return isinstance(kind, type) and issubclass(kind, abc.Mapping)


def struct_tag(kind: object) -> tuple[str | None, object]:
    """The field and the value that identify a msgspec struct in a union."""
    config = getattr(kind, "__struct_config__", None)
    return (None, None) if config is None else (config.tag_field, config.tag)


def json_fields(hint: Any) -> dict[str, Any]:
    """The types of a record's fields by their names in JSON; empty for any other type."""
    kind = typing.get_origin(hint) or hint
    fields = _fields_of_class(kind) if isinstance(kind, type) else {}
    if not fields or kind is hint:
        return fields
    given = dict(zip(getattr(kind, "__parameters__", ()), typing.get_args(hint), strict=False))
    return {name: _specialized(each, given) for name, each in fields.items()}


def _specialized(hint: Any, given: dict[Any, Any]) -> Any:
    if isinstance(hint, typing.TypeVar):
        return given.get(hint, hint)
    variables = getattr(hint, "__parameters__", ()) if typing.get_origin(hint) else ()
    return hint[tuple(given.get(each, each) for each in variables)] if variables else hint


@lru_cache(maxsize=1024)
def _fields_of_class(kind: Any) -> dict[str, Any]:
    if hasattr(kind, "model_fields"):  # pydantic
        fields: dict[str, Any] = {}
        for name, field in kind.model_fields.items():
            aliases = getattr(field.validation_alias, "choices", [field.validation_alias])
            names = [name, *(each for each in aliases if isinstance(each, str))]
            fields |= dict.fromkeys(names, field.annotation)
        return fields
    if not any(hasattr(kind, mark) for mark in (*RECORD_MARKS, "parse_obj")):
        return {}
    hints = named_field_hints(kind)
    if not hasattr(kind, "__struct_fields__"):
        return hints
    renamed = zip(kind.__struct_fields__, kind.__struct_encode_fields__, strict=True)
    return {encoded: hints.get(name) for name, encoded in renamed}
