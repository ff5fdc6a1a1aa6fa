"""Resolve a function's annotations to types, also when some of them cannot be resolved."""

from __future__ import annotations

import enum
import inspect
import sys
import types
import typing
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

from .signatures import signature_of

__all__ = [
    "RECORD_MARKS",
    "WRAPPED_TYPE",
    "Derived",
    "Unresolved",
    "field_hints",
    "has_alternatives",
    "hints_of",
    "is_union",
    "named_field_hints",
    "parts_of",
    "signature_of",
]

WRAPPED_TYPE = ("__supertype__", "__value__")
"""The attributes that hold the type behind a ``NewType`` and a ``type`` statement."""
RECORD_MARKS = (
    "__attrs_attrs__",
    "__dataclass_fields__",
    "__required_keys__",
    "__struct_fields__",
    "_fields",
)
"""An attribute of each kind of class whose annotated fields msgspec converts."""


class Unresolved(NamedTuple):
    """An annotation that only a type checker understands, such as a ``TYPE_CHECKING`` import."""

    annotation: str
    reason: str


class Derived(NamedTuple):
    """An annotation that ``derive`` computes from another one, once that can be resolved."""

    annotation: Any
    derive: Callable[[Any], Any]

    def __repr__(self) -> str:
        return f"<one of {inspect.formatannotation(self.annotation)}>"


def hints_of(
    function: Callable[..., Any], *, include_extras: bool = False, names: Mapping[str, Any] = {}
) -> dict[str, Any]:
    """The type of each annotated parameter and of ``return``, or an `Unresolved` in its place.

    ``include_extras`` keeps ``Annotated``. ``names`` are added to those of the function's module.
    """
    try:
        signature = signature_of(function)
    except ValueError:  # a built-in function
        return {}
    written = {name: parameter.annotation for name, parameter in signature.parameters.items()}
    written["return"] = signature.return_annotation
    target = inspect.unwrap(function)
    target = getattr(target, "func", target)  # of a functools.partial
    module = sys.modules.get(getattr(target, "__module__", ""))
    scope = getattr(target, "__globals__", None) or getattr(module, "__dict__", {})
    own = {each.__name__: each for each in getattr(target, "__type_params__", ())}
    return {
        name: _resolved(annotation, scope, {**names, **own}, include_extras)
        for name, annotation in written.items()
        if annotation is not signature.empty
    }


def field_hints(kind: type) -> list[Any]:
    """The types of the fields of a class; one `Unresolved` if they cannot be read."""
    return list(named_field_hints(kind).values())


def named_field_hints(kind: type) -> dict[str, Any]:
    """`field_hints` by the names of the fields."""
    try:
        hints = typing.get_type_hints(kind).items()
    except Exception as error:
        return {"": Unresolved(kind.__name__, str(error))}
    return {name: each for name, each in hints if typing.get_origin(each) is not typing.ClassVar}


def has_alternatives(hint: Any) -> bool:
    """Whether it is a union of several types other than ``None``."""
    return is_union(hint) and sum(each is not type(None) for each in typing.get_args(hint)) > 1


def is_union(hint: Any) -> bool:
    """Whether it is ``Union[A, B]`` or ``A | B``."""
    return typing.get_origin(hint) in (typing.Union, types.UnionType)


def parts_of(hint: Any, seen: tuple[Any, ...] = ()) -> Iterator[Any]:
    """Each type in an annotation, also in the fields of records. ``list[int]`` gives ``list`` and
    ``int``, a union gives itself and its members, and ``object`` stands for any open type."""
    if any(hint is each for each in seen):
        return
    origin, inner = typing.get_origin(hint), list(typing.get_args(hint))
    if hint is Any:
        hint = object
    elif not inner and (origin or hint) in (list, dict):
        inner = [object]
    kind = hint if origin is None or is_union(hint) else origin
    if origin is typing.Annotated:
        inner = inner[:1]
    else:
        yield kind
    if not isinstance(hint, enum.Enum):
        inner += [getattr(hint, name) for name in WRAPPED_TYPE if hasattr(hint, name)]
    if isinstance(kind, type) and any(hasattr(kind, name) for name in RECORD_MARKS):
        inner += field_hints(kind)
    for part in inner:
        yield from parts_of(part, (*seen, hint))


def _resolved(annotation: Any, names: dict[str, Any], own: dict[str, Any], extras: bool) -> Any:
    if isinstance(annotation, Derived):
        hint = _resolved(annotation.annotation, names, own, extras)
        return hint if isinstance(hint, Unresolved) else annotation.derive(hint)
    holder = types.SimpleNamespace(__annotations__={"value": annotation})
    try:
        return typing.get_type_hints(holder, names, own, include_extras=extras)["value"]
    except Exception as error:  # whatever evaluating it raises
        return Unresolved(str(getattr(annotation, "__forward_arg__", annotation)), str(error))
