"""Convert a hook that a decorator names, as in ``@app.task(on_failure=clean_up)``."""

from __future__ import annotations

import libcst as cst

from taskmq_migrate.parsing.names import dotted, literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear

from .taskclasses import members_of
from .taskhooks import HookEdits, hook_edits

__all__ = ["hook_option_edits"]

BY_HAND = "make this function a method of a Task subclass, and pass that as base="


def hook_option_edits(
    file: PythonFile, task: cst.FunctionDef, hook: str, value: cst.BaseExpression
) -> HookEdits | None:
    """The edits to the hook's function; None if it is native already. Raises `Unclear`."""
    bound = file.resolver.assignments(value) if isinstance(value, cst.Name) else []
    function = bound[0].node if len(bound) == 1 else None
    if not isinstance(function, cst.FunctionDef) or function.decorators:
        raise Unclear(f"{hook}: {BY_HAND}")
    made = hook_edits(file, function, hook)
    if made is None:
        return None
    name = function.name.value
    has_other_use = not all(_is_option(file, each, hook) for each in bound[0].references) or any(
        name in module.bindings for module in file.facts.modules.values()
    )
    # The option replaces a class's hook in Celery. On a native task, both would run.
    is_override = hook in members_of(file, task) | file.facts.default_task_members
    reads_task = any(
        dotted(file.parent(read)) != f"{read.value}.name"
        for each in file.resolver.assignments(function.params.params[0].name)
        for read in each.references
    )
    if has_other_use or is_override or reads_task or made.guessed:
        raise Unclear(f"{hook}: {BY_HAND}")
    return made


def _is_option(file: PythonFile, name: cst.Name, hook: str) -> bool:
    argument = file.parent(name)
    is_keyword = isinstance(argument, cst.Arg) and dotted(argument.keyword) == hook
    is_item = isinstance(argument, cst.DictElement) and literal_text(argument.key) == hook
    return (is_keyword or is_item) and file.enclosing(name, cst.Decorator) is not None
