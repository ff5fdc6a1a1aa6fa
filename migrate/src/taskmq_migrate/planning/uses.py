"""Find out how a reference to a task is used, also in the functions that it is passed to."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import libcst as cst

from taskmq_migrate.discovery import read
from taskmq_migrate.facts import Facts
from taskmq_migrate.model import Kind
from taskmq_migrate.names import dotted, literal_text
from taskmq_migrate.native.bodies import task_named
from taskmq_migrate.native.flows import Use as Flow
from taskmq_migrate.native.flows import call_with, uses_of, uses_of_variable
from taskmq_migrate.problems import Unreadable
from taskmq_migrate.pythonfile import PythonFile
from taskmq_migrate.textcoding import decode

__all__ = ["CALLED", "PASSED", "Callees", "Use", "uses_in"]

CALLED, PASSED = "()", ""
"""`Use.attribute` of a direct call, and of a use as a value that cannot be followed."""
PATCHERS = ("patch.object", "setattr", "spy")
CALLERS = ("functools.partial", "django.db.transaction.on_commit")
"""Functions that only call their first argument."""
SIGNATURE = ("celery.Signature", "celery.canvas.Signature")
SIGNATURE_ONLY = frozenset({"args", "clone", "kwargs", "options", "set", "task", "type"})
"""No task has these attributes, so a function that reads them takes signatures too."""


@dataclass(frozen=True)
class Use:
    """One reference to a task."""

    task: str
    path: str
    line: int
    attribute: str
    replaced: bool = False
    """Whether the attribute is assigned to or mocked."""
    is_indirect: bool = False
    """Whether the attribute is read from a variable or parameter that holds the task."""


class Callees:
    """Opens the project's functions. ``index`` has the modules that ``facts`` lack."""

    def __init__(self, root: Path, facts: Facts, index: Facts) -> None:
        self._root = root
        self._facts = facts
        self._index = index
        self._files: dict[str, PythonFile] = {}

    def parameter(self, file: PythonFile, argument: cst.Arg) -> tuple[PythonFile, cst.Name] | None:
        """The parameter that receives an argument, if the call is to a project's function."""
        call = cst.ensure_type(file.parent(argument), cst.Call)
        names = file.names(call.func)
        module_name, _, name = min(names).rpartition(".") if len(names) == 1 else ("", "", "")
        module = self._facts.module(module_name, file.path)
        module = module or self._index.module(module_name, file.path)
        if module is None:
            return None
        try:
            home = file if module.path == file.path else self._open(module.path)
            definitions = [each.node for each in home.global_scope[name]]
        except Unreadable:
            return None
        if len(definitions) != 1 or not isinstance(definitions[0], cst.FunctionDef):
            return None
        found = _receiver(definitions[0].params, call, argument)
        return None if found is None else (home, found.name)

    def _open(self, path: str) -> PythonFile:
        if path not in self._files:
            text, _ = decode(read(self._root / path), Kind.PYTHON)
            self._files[path] = PythonFile(path, text, self._facts)
            self._files[path].keep_syntax()
        return self._files[path]


def uses_in(file: PythonFile, names: frozenset[str], callees: Callees) -> Iterator[Use]:
    """The uses of tasks in a file. ``names`` are those under which modules offer tasks."""
    local = {dotted(each.name) for each in file.nodes(cst.AsName)}
    for name in file.nodes(cst.Name):
        if name.value not in names and name.value not in local:
            continue
        parent = file.parent(name)
        node = parent if isinstance(parent, cst.Attribute) and parent.attr is name else name
        if not _is_reference(file, node) or (task := task_named(file, node)) is None:
            continue
        line = file.position(file.span(node).start)[0]
        if (direct := _direct_use(file, node)) is not None:
            yield Use(task, file.path, line, *direct)
            continue
        for attribute, replaced in sorted(_indirect_uses(file, node, callees)):
            yield Use(task, file.path, line, attribute, replaced, is_indirect=True)


def _is_reference(file: PythonFile, node: cst.CSTNode) -> bool:
    parent = file.parent(node)
    if isinstance(parent, cst.FunctionDef | cst.Param) and parent.name is node:
        return False
    if isinstance(parent, cst.Arg) and parent.keyword is node:
        return False
    return not any(isinstance(each, cst.Import | cst.ImportFrom) for each in file.ancestors(node))


def _direct_use(file: PythonFile, node: cst.CSTNode) -> tuple[str, bool] | None:
    """The attribute, and whether it is replaced; None if the task is used as a value."""
    parent = file.parent(node)
    if isinstance(parent, cst.Attribute):
        return parent.attr.value, isinstance(file.parent(parent), cst.AssignTarget)
    if isinstance(parent, cst.Call):
        return CALLED, False
    call = call_with(file, node)
    if call is None or call.args[0] is not parent:
        return None
    if file.is_(call.func, *CALLERS):
        return CALLED, False
    attribute = literal_text(call.args[1].value) if len(call.args) > 1 else None
    if attribute and dotted(call.func).endswith(PATCHERS):
        return attribute, True
    is_read = file.is_(call.func, "builtins.getattr", "builtins.hasattr")
    return (attribute, False) if attribute and is_read else None


def _indirect_uses(
    file: PythonFile, node: cst.BaseExpression, callees: Callees
) -> set[tuple[str, bool]]:
    """What `_direct_use` says about each place that a value reaches."""
    parent = file.parent(node)
    is_global = file.enclosing(node, cst.FunctionDef) is None and not isinstance(parent, cst.Arg)
    # A signal's sender is not the native task, so `sender is task` would change.
    is_compared = isinstance(parent, cst.Comparison | cst.ComparisonTarget)
    if is_global or (is_compared and file.enclosing(node, cst.Assert) is None):
        return {(PASSED, False)}
    found: set[tuple[str, bool]] = set()
    waiting = [(file, each) for each in uses_of(file, node)]
    seen: set[Flow] = set()
    while waiting:
        file, flow = waiting.pop()
        if flow in seen or _is_only_checked(file, flow.node):
            continue
        seen.add(flow)
        if flow.depth == 0 and (direct := _direct_use(file, flow.node)) is not None:
            found.add(direct)
        elif flow.depth == 0 and (onward := _through_call(file, flow.node, callees)) is not None:
            waiting += onward
        else:
            found.add((PASSED, False))
    return {each for each in found if each[0] not in SIGNATURE_ONLY}


def _is_only_checked(file: PythonFile, node: cst.CSTNode) -> bool:
    """Whether a value is only compared or wrapped by a test, or told apart from a signature."""
    call = call_with(file, node)
    if call is None:
        is_compared = isinstance(file.parent(node), cst.Comparison | cst.ComparisonTarget)
        return is_compared and file.enclosing(node, cst.Assert) is not None
    if file.is_(call.func, "builtins.isinstance"):
        return file.is_(call.args[-1].value, *SIGNATURE)
    argument = file.parent(node)
    if isinstance(argument, cst.Arg) and dotted(argument.keyword) == "wraps":
        return dotted(call.func).endswith(("patch", "Mock"))  # Its callers are seen anyway.
    method = call.func.attr.value if isinstance(call.func, cst.Attribute) else ""
    return method.startswith(("assert_called", "assert_any_call", "assertEqual", "assertIs"))


def _through_call(
    file: PythonFile, node: cst.CSTNode, callees: Callees
) -> list[tuple[PythonFile, Flow]] | None:
    call, argument = call_with(file, node), file.parent(node)
    if call is None or not isinstance(argument, cst.Arg):
        return None
    if file.is_(call.func, "typing.cast"):
        return [(file, each) for each in uses_of(file, call)]
    found = callees.parameter(file, argument)
    return None if found is None else [(found[0], each) for each in uses_of_variable(*found)]


def _receiver(parameters: cst.Parameters, call: cst.Call, argument: cst.Arg) -> cst.Param | None:
    if argument.keyword is not None:
        named = (*parameters.params, *parameters.kwonly_params)
        return next((each for each in named if each.name.value == argument.keyword.value), None)
    position = list(call.args).index(argument)
    positional = (*parameters.posonly_params, *parameters.params)
    if position >= len(positional) or any(each.star for each in call.args[: position + 1]):
        return None
    return positional[position]
