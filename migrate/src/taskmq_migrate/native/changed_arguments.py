"""Find a task that keeps its progress in an argument. Celery's retry sends the changed value."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.parsing.names import literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile

from .flows import method_call

__all__ = ["argument_with_progress"]

PROGRESS = frozenset({"append", "extend", "pop", "popitem", "remove"})


def argument_with_progress(file: PythonFile, function: cst.FunctionDef) -> str | None:
    """The first parameter to which the body adds items, from which it removes items, or in which it
    counts. Setting or taking a key by a literal name gives the same result in every attempt."""
    parameters = function.params
    for each in (*parameters.posonly_params, *parameters.params, *parameters.kwonly_params):
        if any(_records_progress(file, use) for use in _uses(file, each.name)):
            return each.name.value
    return None


def _uses(file: PythonFile, name: cst.Name) -> Iterator[cst.CSTNode]:
    """The reads of a parameter, unless the body binds its name again."""
    bindings = file.resolver.assignments(name)
    if len(bindings) == 1:
        yield from bindings[0].references


def _records_progress(file: PythonFile, node: cst.CSTNode) -> bool:
    parent = file.parent(node)
    if isinstance(parent, cst.Subscript) and parent.value is node:
        around = file.parent(parent)
        if isinstance(around, cst.AugAssign):
            return around.target is parent
        if isinstance(around, cst.Del):
            index = parent.slice[0].slice
            return not isinstance(index, cst.Index) or literal_text(index.value) is None
        return _records_progress(file, parent)
    name, call = method_call(file, node) or ("", None)
    if call is None or name not in PROGRESS:
        return False
    return name != "pop" or not call.args or literal_text(call.args[0].value) is None
