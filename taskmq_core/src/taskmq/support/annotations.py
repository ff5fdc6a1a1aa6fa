"""Read a function's signature and annotations, when some of them cannot be resolved."""

from __future__ import annotations

import inspect
import sys
import types
import typing
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

__all__ = ["Unresolved", "field_hints", "hints_of", "signature_of"]


class Unresolved(NamedTuple):
    """An annotation that only a type checker understands, such as a ``TYPE_CHECKING`` import."""

    annotation: str
    reason: str


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """``inspect.signature``, which from Python 3.14 on would raise for an undefined name."""
    if sys.version_info >= (3, 14):
        import annotationlib

        return inspect.signature(function, annotation_format=annotationlib.Format.FORWARDREF)
    return inspect.signature(function)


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
    try:
        return list(typing.get_type_hints(kind).values())
    except Exception as error:
        return [Unresolved(kind.__name__, str(error))]


def _resolved(annotation: Any, names: dict[str, Any], own: dict[str, Any], extras: bool) -> Any:
    holder = types.SimpleNamespace(__annotations__={"value": annotation})
    try:
        return typing.get_type_hints(holder, names, own, include_extras=extras)["value"]
    except Exception as error:  # whatever evaluating it raises
        return Unresolved(str(getattr(annotation, "__forward_arg__", annotation)), str(error))
