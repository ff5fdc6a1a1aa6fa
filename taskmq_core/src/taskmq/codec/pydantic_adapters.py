"""pydantic models and types as arguments and results. Loaded on the first use of one."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Literal

import pydantic

from taskmq.base.introspection.signatures import signature_of
from taskmq.errors import EncodeError

from .plain_json import PLAIN_TYPES, is_plain
from .standard_types import mapped_state, record_fields
from .type_adapters import TypeAdapter, Unset

__all__ = ["MODELS", "VALUES"]

MASK = "**********"
"""What pydantic writes in place of a secret."""
BY_NAME = "by_name" in signature_of(pydantic.BaseModel.model_validate_json).parameters
"""From 2.11 on, any model can be read by field name. Aliases may differ between input and output,
so names are the safer form."""
VALIDATE: dict[str, Any] = {"by_name": True, "by_alias": True} if BY_NAME else {}
UNSET = "__unset__"
"""The key, in a model's JSON, of the fields that have a value but were never set. They are sent,
because a default such as a new id cannot be made again."""


def _is_model(kind: type) -> bool:
    return hasattr(kind, "model_validate_json") or hasattr(kind, "parse_obj")


def _encode(model: Any, mode: Literal["json", "python"] = "json") -> Any:
    if _is_table(model) and (expired := mapped_state(model).expired_attributes):
        raise EncodeError(
            f"the {type(model).__name__} row has not loaded {', '.join(sorted(expired))} since its "
            "commit: pass its primary key, and load the row in the task"
        )
    if isinstance(model, pydantic.BaseModel):
        plain = model.model_dump(mode=mode, by_alias=not BY_NAME, round_trip=True)
    else:
        plain = json.loads(model.json(by_alias=True)) if mode == "json" else _dump_version_1(model)
    if MASK in str(plain) and (field := _masked_field(model, plain)):
        raise EncodeError(
            f"{type(model).__name__}{field} is a secret and would arrive as {MASK!r}. Pass a "
            "reference to it, or reveal it with a field serializer to store it in the queue"
        )
    return plain


def _dump_version_1(model: Any) -> Any:
    fields = model.dict(by_alias=True)
    return fields.get("__root__", fields)


def _note_unset(value: Any, plain: Any, unset: Unset) -> None:
    for model, fields in list(_models_in(value, plain)):
        keys, given = _keys_of(model), _fields_set(model)
        names = [name for name, key in keys.items() if name not in given and key in fields]
        if unset == "omit_none":
            for name in [each for each in names if _has_default_none(model, each)]:
                names.remove(name)
                del fields[keys[name]]
        if names:
            fields[UNSET] = [keys[name] for name in names]


def _has_default_none(model: Any, name: str) -> bool:
    field = _declared(model)[name]
    return getattr(model, name) is None and field.default is None and not field.default_factory


def _restoring_unset(validate: Callable[[Any], Any], value: Any) -> Any:
    if UNSET not in repr(value):
        return _validate_tables(validate(value))
    restored = _validate_tables(validate(_without_notes(value)))
    for model, fields in _models_in(restored, value):
        unset = fields.get(UNSET, ())
        _fields_set(model).difference_update(n for n, k in _keys_of(model).items() if k in unset)
    return restored


def _without_notes(value: Any) -> Any:
    """A default of ``None`` is left out too, since it may not be valid for its field."""
    if type(value) is list:
        return list(map(_without_notes, value))
    if type(value) is not dict:
        return value
    unset = value.get(UNSET, ())
    return {
        key: _without_notes(item)
        for key, item in value.items()
        if key != UNSET and (item is not None or key not in unset)
    }


def _models_in(value: Any, plain: Any) -> Iterator[tuple[Any, dict[str, Any]]]:
    """Each model in ``value``, with its object in the encoded form ``plain``."""
    if not isinstance(plain, (dict, list, tuple)):
        return
    parts: Iterable[tuple[Any, Any]] = ()
    if _is_model(type(value)):
        keys = _keys_of(value)
        if getattr(value, "__pydantic_root_model__", False) or "__root__" in keys:
            parts = [(getattr(value, name), plain) for name in keys]
        elif isinstance(plain, dict):
            yield value, plain
            parts = [(getattr(value, n), plain[key]) for n, key in keys.items() if key in plain]
    elif not isinstance(plain, dict):
        parts = zip(value, plain, strict=False) if isinstance(value, Sequence) else ()
    elif isinstance(value, Mapping):
        parts = zip(value.values(), plain.values(), strict=False)
    else:
        parts = [(each, plain.get(name)) for name, each in (record_fields(value) or {}).items()]
    for part in parts:
        yield from _models_in(*part)


def _declared(model: Any) -> Mapping[str, Any]:
    kind = type(model)
    return kind.model_fields if issubclass(kind, pydantic.BaseModel) else kind.__fields__


def _fields_set(model: Any) -> set[str]:
    is_current = isinstance(model, pydantic.BaseModel)
    given: set[str] = model.model_fields_set if is_current else model.__fields_set__
    return given


def _keys_of(model: Any) -> dict[str, str]:
    """The key in JSON of each field."""
    fields = _declared(model).items()
    if not isinstance(model, pydantic.BaseModel):
        return {name: field.alias for name, field in fields}
    return {name: name if BY_NAME else field.serialization_alias or name for name, field in fields}


def _masked_field(value: Any, plain: Any) -> str | None:
    """The path of a secret in ``value``, if ``plain`` has a mask where it was."""
    if hasattr(value, "get_secret_value"):
        return "" if MASK in str(plain) else None
    if _is_model(type(value)) or hasattr(value, "__dataclass_fields__"):
        value = getattr(value, "__dict__", {})
    if isinstance(value, Mapping):
        parts = [(f".{key}", key, item) for key, item in value.items()]
    elif isinstance(value, (list, tuple, set, frozenset)):
        parts = [(f"[{index}]", None, item) for index, item in enumerate(value)]
    else:
        return None
    for label, key, item in parts:
        written = plain.get(key, plain) if isinstance(plain, dict) else plain
        if (path := _masked_field(item, written)) is not None:
            return label + path
    return None


def _decode(kind: Any, value: Any) -> Any:
    if not issubclass(kind, pydantic.BaseModel):
        return _restoring_unset(kind.parse_obj, value)
    return _restoring_unset(
        partial(_validate, kind.model_validate_json, kind.model_validate), value
    )


def _validate(from_json: Callable[..., Any], from_python: Callable[..., Any], value: Any) -> Any:
    """Strict models accept JSON's forms only in JSON mode, which cannot take restored tags."""
    if is_plain((value,), PLAIN_TYPES, may_have_nan=False):
        return from_json(json.dumps(value), **VALIDATE)
    return from_python(value, strict=False, **VALIDATE)


def _decoder_for(hint: Any) -> Callable[[Any], Any] | None:
    if _has_version_1_model(hint):
        return None
    try:
        validator: pydantic.TypeAdapter[Any] = pydantic.TypeAdapter(hint)
    except pydantic.PydanticUserError:  # It also contains a type that pydantic does not know.
        return None
    validate = partial(_validate, validator.validate_json, validator.validate_python)
    return partial(_restoring_unset, validate)


def _is_table(value: object) -> bool:
    return isinstance(value, pydantic.BaseModel) and bool(value.model_config.get("table"))


def _validate_tables(value: Any) -> Any:
    """Convert the fields of SQLModel's table models, whose constructor validates nothing."""
    if "sqlmodel" not in sys.modules:
        return value
    if _is_table(value):
        fields = {name: each for name, each in vars(value).items() if not name.startswith("_")}
        valid, given = type(value).model_validate(fields), set(value.model_fields_set)
        for name in fields:
            setattr(value, name, getattr(valid, name))
        value.model_fields_set.intersection_update(given)
    elif isinstance(value, pydantic.BaseModel) or hasattr(value, "__dataclass_fields__"):
        _validate_tables(getattr(value, "__dict__", {}))
    elif isinstance(value, (dict, list, tuple)):
        for item in value.values() if isinstance(value, dict) else value:
            _validate_tables(item)
    return value


def _encode_value(value: Any) -> Any:
    if hasattr(value, "get_secret_value"):
        raise EncodeError(
            f"a {type(value).__name__} would arrive as {MASK!r}. Pass a reference to the secret, "
            "or its get_secret_value() to store it in the queue"
        )
    return pydantic.TypeAdapter(type(value)).dump_python(value, mode="json")


def _decode_value(kind: Any, value: Any) -> Any:
    return pydantic.TypeAdapter(kind).validate_python(value)


def _has_version_1_model(hint: Any) -> bool:
    if hasattr(hint, "parse_obj") and not hasattr(hint, "model_validate_json"):
        return True
    return any(map(_has_version_1_model, getattr(hint, "__args__", ())))


MODELS = TypeAdapter(
    handles=_is_model,
    encode=_encode,
    decode=_decode,
    decoder_for=_decoder_for,
    dump=partial(_encode, mode="python"),
    note_unset=_note_unset,
)
VALUES = TypeAdapter(
    handles=lambda kind: hasattr(kind, "__get_pydantic_core_schema__"),
    encode=_encode_value,
    decode=_decode_value,
    decoder_for=_decoder_for,
    is_checked=True,
)
"""pydantic's other classes, such as ``AwareDatetime`` and ``HttpUrl``."""
