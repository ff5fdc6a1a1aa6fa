"""Find how a file uses each task that it names."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import libcst as cst

from taskmq_migrate.native.bodies import own_task, task_named
from taskmq_migrate.native.flows import call_with
from taskmq_migrate.parsing.names import dotted, literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile

__all__ = ["CALLED", "PASSED", "REGISTERED", "Use", "uses_in"]

CALLED, PASSED, REGISTERED = "()", "", "(registered)"
"""`Use.attribute` of a direct call, of a use as a value, and of ``app.register_task(task)``."""
PATCHERS = ("patch.object", "setattr", "spy")


@dataclass(frozen=True)
class Use:
    """One reference to a task."""

    task: str
    path: str
    attribute: str
    replaced: bool = False
    """Whether the attribute is assigned to or mocked."""


def uses_in(file: PythonFile) -> Iterator[Use]:
    """The uses of tasks in a file."""
    local = {dotted(each.name) for each in file.nodes(cst.AsName)}
    for name in file.nodes(cst.Name):
        if name.value not in file.facts.task_aliases and name.value not in local:
            continue
        parent = file.parent(name)
        node = parent if isinstance(parent, cst.Attribute) and parent.attr is name else name
        task = task_named(file, node) if _is_reference(file, node) else None
        # The rules treat a task's own name like ``self``.
        if task is not None and own_task(file, parent) is None:
            yield Use(task, file.path, *_use(file, node))


def _is_reference(file: PythonFile, node: cst.CSTNode) -> bool:
    parent = file.parent(node)
    if isinstance(parent, cst.FunctionDef | cst.Param) and parent.name is node:
        return False
    if isinstance(parent, cst.Arg) and parent.keyword is node:
        return False
    return not any(isinstance(each, cst.Import | cst.ImportFrom) for each in file.ancestors(node))


def _use(file: PythonFile, node: cst.CSTNode) -> tuple[str, bool]:
    """The attribute, and whether it is replaced."""
    parent, call = file.parent(node), call_with(file, node)
    if isinstance(parent, cst.Attribute):
        return parent.attr.value, isinstance(file.parent(parent), cst.AssignTarget)
    if isinstance(parent, cst.Call):
        return CALLED, False
    if call is not None and call.args[0] is parent and dotted(call.func).endswith(PATCHERS):
        return "".join(literal_text(each.value) or "" for each in call.args[1:2]), True
    is_registered = call and dotted(call.func).endswith((".register_task", "tasks.register"))
    return REGISTERED if is_registered else PASSED, False
