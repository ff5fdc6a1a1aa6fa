"""Decide whether a native task would convert or check what Celery passes as it is."""

from __future__ import annotations

import libcst as cst

from taskmq_migrate.edits.arguments import is_literal
from taskmq_migrate.parsing.pythonfile import PythonFile

from .bodies import bound_parameter

__all__ = ["needs_convert_false"]

MODULES = ("builtins.", "typing.", "collections.abc.")
PLAIN = frozenset({"Any", "bool", "float", "int", "object", "str"})
CONTAINERS = frozenset({"Collection", "Iterable", "List", "Optional", "Sequence", "Union", "list"})
MAPPINGS = frozenset({"Dict", "Mapping", "dict"})
TRANSPARENT = ("django.db.transaction.atomic",)
"""Decorators that pass arguments on unchanged, as those made by ``contextmanager`` do."""


def needs_convert_false(file: PythonFile, function: cst.FunctionDef) -> bool:
    """Whether an annotation may change a value, or a decorator may change the arguments."""
    given = function.params
    parameters = [*given.posonly_params, *given.params, *given.kwonly_params]
    parameters += [
        each for each in (given.star_arg, given.star_kwarg) if isinstance(each, cst.Param)
    ]
    own = bound_parameter(file, function)
    annotations = [function.returns, *(each.annotation for each in parameters if each is not own)]
    return not (
        all(each is None or _is_json(file, each.annotation) for each in annotations)
        and all(_is_transparent(file, each.decorator) for each in function.decorators[1:])
    )


def _is_json(file: PythonFile, node: cst.BaseExpression) -> bool:
    """Whether the engine leaves values with this annotation as the codec decodes them."""
    if isinstance(node, cst.BinaryOperation):
        return _is_json(file, node.left) and _is_json(file, node.right)
    if not isinstance(node, cst.Subscript):
        return is_literal(node, "None") or _name(file, node) in PLAIN | CONTAINERS | MAPPINGS
    name = _name(file, node.value)
    items = [each.slice.value for each in node.slice if isinstance(each.slice, cst.Index)]
    if name == "Literal":
        return all(isinstance(each, cst.SimpleString | cst.Integer) for each in items)
    has_text_keys = name in MAPPINGS and bool(items) and _name(file, items[0]) == "str"
    return (name in CONTAINERS or has_text_keys) and all(_is_json(file, each) for each in items)


def _name(file: PythonFile, node: cst.BaseExpression) -> str:
    """The name of a type of the standard library; empty for any other expression."""
    names = file.names(node)
    return (
        min(names).rpartition(".")[2] if len(names) == 1 and min(names).startswith(MODULES) else ""
    )


def _is_transparent(file: PythonFile, decorator: cst.BaseExpression) -> bool:
    maker = decorator.func if isinstance(decorator, cst.Call) else decorator
    found = file.facts.locate(min(file.names(maker), default=""), file.path)
    decorators = () if found is None or found[2] else found[0].decorated.get(found[1], ())
    return file.is_(maker, *TRANSPARENT) or decorators == ("contextlib.contextmanager",)
