"""Find a file's references to Celery's task decorators and to the project's own."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.analysis.settingfacts import key_of
from taskmq_migrate.analysis.taskmakers import (
    callee,
    is_inner_function,
    outermost_call,
    top_level_name,
)
from taskmq_migrate.edits.arguments import Arguments
from taskmq_migrate.parsing.names import dotted
from taskmq_migrate.parsing.pythonfile import PythonFile

from .flows import call_with

__all__ = [
    "decorated_by",
    "is_in_wrapper",
    "is_template",
    "is_unknown_app",
    "maker_references",
    "name_of_call",
    "options_call",
    "owner_of",
]

OTHER_QUEUES = frozenset(
    {"airflow", "django", "fabric", "huey", "invoke", "locust", "prefect", "procrastinate"}
    | {"ray", "rocketry", "taskiq", "taskmq", "tasktiger", "faust", "flask_apscheduler"}
)
"""Packages with a ``task`` decorator that is not Celery's."""


def maker_references(file: PythonFile) -> Iterator[cst.Name | cst.Attribute]:
    """Each expression that names something which makes Celery tasks, outside of imports."""
    wanted = file.facts.maker_names | {dotted(each.name) for each in file.nodes(cst.AsName)}
    nodes: list[cst.Name | cst.Attribute] = [
        *(each for each in file.nodes(cst.Name) if each.value in wanted and _is_read(file, each)),
        *(each for each in file.nodes(cst.Attribute) if each.attr.value in wanted),
    ]
    for node in nodes:
        if isinstance(file.parent(node), cst.ImportAlias | cst.ImportFrom):
            continue
        if file.is_task_decorator(node) or file.is_wrapper(node):
            call = options_call(file, node)
            if call is None or "convert" not in Arguments.of(call).keywords:  # Converted already.
                yield node


def _is_read(file: PythonFile, name: cst.Name) -> bool:
    return any(name in each.references for each in file.resolver.assignments(name)) or (
        isinstance(file.parent(name), cst.Decorator | cst.Call) and bool(file.stars)
    )


def is_unknown_app(file: PythonFile, node: cst.BaseExpression) -> bool:
    """Whether the object in ``@object.task`` comes from a library that may be built on Celery."""
    facts, names = file.facts, file.names(node)
    origins = [each for name in names for each in facts.origins(name, file.path)]
    if any("task" in facts.members(*each) for each in origins):
        return False
    packages = {name.partition(".")[0] for name in (*names, *(name for name, _ in origins))}
    is_module = any("." not in each or facts.module(each, file.path) for each in names)
    is_engine = dotted(node).endswith(".engine")
    return not (is_module or is_engine) and packages.isdisjoint(OTHER_QUEUES)


def options_call(file: PythonFile, maker: cst.BaseExpression) -> cst.Call | None:
    """The call that gives a maker its options: its own, or that of ``partial``."""
    parent, around = file.parent(maker), call_with(file, maker)
    if isinstance(parent, cst.Call):
        return parent
    is_partial = around is not None and file.is_(around.func, "functools.partial")
    return around if around is not None and is_partial and around.args[0] is parent else None


def decorated_by(file: PythonFile, maker: cst.BaseExpression) -> cst.FunctionDef | None:
    """The function that has this maker as a decorator."""
    decorator = file.parent(outermost_call(file, maker))
    function = file.parent(decorator) if isinstance(decorator, cst.Decorator) else None
    return function if isinstance(function, cst.FunctionDef) else None


def name_of_call(file: PythonFile, maker: cst.BaseExpression) -> str:
    """The full name under which the plan lists the task of ``app.task(function)``."""
    function = callee(cst.ensure_type(outermost_call(file, maker), cst.Call).args[0].value)
    return f"{file.resolver.module}.{key_of(function) or 'task'}"


def owner_of(file: PythonFile, node: cst.CSTNode) -> str:
    """The full name of the global definition that holds a node."""
    return f"{file.resolver.module}.{top_level_name(file, node)}"


def is_in_wrapper(file: PythonFile, node: cst.CSTNode) -> bool:
    """Whether a node is part of the definition of a project's own task decorator."""
    facts, owner = file.facts, owner_of(file, node)
    return facts.is_wrapper(owner, file.path) or facts.is_native_wrapper(owner, file.path)


def is_template(file: PythonFile, function: cst.FunctionDef) -> bool:
    """Whether a function is the one that a project's decorator puts around each of its tasks."""
    return is_inner_function(file, function) and is_in_wrapper(file, function)
