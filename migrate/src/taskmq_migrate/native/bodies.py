"""Find task functions and the uses of ``self`` inside them."""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.analysis.taskmakers import callee
from taskmq_migrate.edits.arguments import Arguments, is_literal
from taskmq_migrate.parsing.names import LOCAL, dotted
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear

from .taskattributes import OF_CELERY
from .taskclasses import methods, task_classes
from .taskoptions import decorator_options

__all__ = [
    "CURRENT",
    "bound_parameter",
    "is_current_task",
    "is_engine_decorator",
    "is_of_library",
    "is_task_function",
    "makes_task",
    "own_task",
    "task_members",
    "task_named",
    "uses_of_self",
]

APPLESS = ("taskmq.task", "taskmq.compat.task")
CURRENT = ("celery.current_task", "celery._state.current_task")
OF_RUN = frozenset({"max_retries", "request", "retry", "update_state"})
ONLY_OF_TASK = frozenset(
    {"add_to_chord", "request_stack", "signature_from_request", "update_state"}
)
ONLY_OF_REQUEST = frozenset(
    {
        "called_directly",
        "chord",
        "delivery_info",
        "errbacks",
        "is_eager",
        "parent_id",
        "retries",
        "root_id",
    }
)


def is_current_task(file: PythonFile, node: cst.BaseExpression) -> bool:
    """``current_task`` of Celery, of ``taskmq.compat`` or of an app."""
    if isinstance(node, cst.Attribute) and node.attr.value == "current_task":
        return file.is_(node, *CURRENT) or file.is_app(node.value)
    return file.is_(node, *CURRENT, "taskmq.compat.current_task")


def own_task(file: PythonFile, node: cst.CSTNode | None) -> cst.FunctionDef | None:
    """The task that uses its own name like ``self`` here, as in ``send.retry`` inside ``send``."""
    if not isinstance(node, cst.Attribute) or node.attr.value not in OF_RUN:
        return None
    bound = file.resolver.assignments(node.value) if isinstance(node.value, cst.Name) else []
    function = bound[0].node if len(bound) == 1 else None
    if not isinstance(function, cst.FunctionDef) or not file.is_task(node.value):
        return None
    return function if function in file.ancestors(node) else None


def task_named(file: PythonFile, node: cst.CSTNode) -> str | None:
    """The full name of the task that an expression refers to, if it refers to one."""
    names = sorted(each for each in file.resolver.raw(node) if file.facts.is_task(each, file.path))
    return file.facts.canonical(names[0], file.path) if names else None


def is_of_library(file: PythonFile, node: cst.CSTNode) -> bool:
    """Whether a name is imported from outside the project and the standard library."""
    own = file.facts.own_packages | file.facts.other_packages | sys.stdlib_module_names
    return any(each.partition(".")[0] not in {*own, LOCAL} for each in file.names(node))


def is_engine_decorator(file: PythonFile, node: cst.CSTNode) -> bool:
    """Whether an expression is ``app.engine.task`` of a Celery app."""
    return (
        isinstance(node, cst.Attribute)
        and node.attr.value == "task"
        and isinstance(node.value, cst.Attribute)
        and node.value.attr.value == "engine"
        and file.is_app(node.value.value)
    )


def bound_parameter(file: PythonFile, function: cst.FunctionDef) -> cst.Param | None:
    """The first parameter of a function that is a task with ``bind=True``."""
    for each in function.decorators:
        call = each.decorator
        if not isinstance(call, cst.Call):
            continue
        if makes_task(file, call.func) and is_literal(_options(file, call).get("bind"), "True"):
            parameters = [*function.params.posonly_params, *function.params.params]
            return parameters[0] if parameters else None
    return None


def _options(file: PythonFile, call: cst.Call) -> dict[str, cst.BaseExpression]:
    try:
        return decorator_options(file, call)
    except Unclear:
        return Arguments.of(call).keywords


def is_task_function(file: PythonFile, function: cst.FunctionDef) -> bool:
    """Whether a function is a Celery task or a native one."""
    makers = [callee(each.decorator) for each in function.decorators]
    return any(makes_task(file, each) for each in makers)


def makes_task(file: PythonFile, maker: cst.CSTNode) -> bool:
    """Whether an expression is a task decorator: Celery's, a native one or the project's."""
    is_celerys = file.is_task_decorator(maker) or file.is_wrapper(maker)
    is_native = file.is_(maker, *APPLESS) or is_engine_decorator(file, maker)
    names = file.resolver.raw(maker)
    return (
        is_celerys
        or is_native
        or any(file.facts.is_native_wrapper(each, file.path) for each in names)
    )


def uses_of_self(file: PythonFile) -> Iterator[tuple[cst.FunctionDef, cst.Attribute]]:
    """Every attribute of ``self`` that bound tasks and task class methods use, such as
    ``self.retry``, and those of `own_task`."""
    for node in file.nodes(cst.Attribute):
        if (task := own_task(file, node)) is not None and is_task_function(file, task):
            yield task, node
    bound = {
        id(parameter): function
        for function in file.nodes(cst.FunctionDef)
        if (parameter := bound_parameter(file, function)) is not None
    }
    for each in task_classes(file):
        bound |= {id(parameter): function for function, parameter in methods(each)}
    if not bound:
        return
    for node in file.nodes(cst.Attribute):
        if not isinstance(node.value, cst.Name):
            continue
        for assignment in file.resolver.assignments(node.value):
            function = bound.get(id(getattr(assignment, "node", None)))
            if function is not None:
                yield function, node


def task_members(file: PythonFile) -> Iterator[tuple[cst.FunctionDef | None, cst.Attribute]]:
    """`uses_of_self`, and the attributes of ``current_task`` and of a helper's parameter that is
    used as only a task can be. These two have no function."""
    own = dict.fromkeys(uses_of_self(file))
    yield from own
    seen = {node for _, node in own}
    of_parameter: dict[cst.CSTNode | None, list[cst.Attribute]] = defaultdict(list)
    for node in file.nodes(cst.Attribute):
        if node.attr.value not in OF_CELERY or node in seen:
            continue
        if is_current_task(file, node.value):
            yield None, node
        elif isinstance(node.value, cst.Name):
            for each in file.resolver.assignments(node.value):
                of_parameter[each.node].append(node)
    for parameter, nodes in of_parameter.items():
        if isinstance(parameter, cst.Param) and any(_shows_a_task(file, each) for each in nodes):
            yield from ((None, each) for each in nodes)


def _shows_a_task(file: PythonFile, node: cst.Attribute) -> bool:
    name, use = node.attr.value, file.parent(node)
    if name == "request" and isinstance(use, cst.Attribute):
        return use.attr.value in ONLY_OF_REQUEST or "task" in dotted(node.value)
    if name == "retry" and isinstance(use, cst.Call):
        return not Arguments.of(use).keywords.keys().isdisjoint({"countdown", "exc", "kwargs"})
    return name in ONLY_OF_TASK or (name == "backend" and dotted(node.value) == "task")
