"""Find the arguments of a signal handler that ``taskmq.compat`` lacks."""

from __future__ import annotations

import libcst as cst

from taskmq_migrate.index.facts import Facts
from taskmq_migrate.parsing.names import literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear

from .flows import Use, is_only_shown, method_call, uses_of, uses_of_variable
from .taskattributes import MISSING_FIELDS, OF_CELERY, OF_CONVERTED

__all__ = ["SIGNALS", "check_argument", "configures_task_loggers", "handler_of"]

PUBLISHING = ("before_task_publish", "after_task_publish")
SIGNALS = (
    *PUBLISHING,
    *(f"task_{n}" for n in ("prerun", "postrun", "success", "failure", "retry")),
)
TASK_LOGGER_SIGNAL = "signals.after_setup_task_logger"
LOST = frozenset({"body", "declare", "exchange", "properties", "retry_policy", "signal"})
OF_EINFO = frozenset({"exc_info", "exception", "tb", "traceback", "type"})
UNCHECKED = (
    "the handler's use of its arguments cannot be checked; define it in this file, and name the "
    "arguments that it needs"
)
PROTOCOL_HEADERS = frozenset(
    {"eta", "expires", "group", "group_index", "ignore_result", "lang"}
    | {"origin", "parent_id", "retries", "root_id", "shadow", "stamps", "timelimit"}
)


def configures_task_loggers(facts: Facts) -> bool:
    """Whether the project may connect a handler to ``after_setup_task_logger``."""
    for module in facts.modules.values():
        bound = {name for names in module.bindings.values() for name in names}
        decorators = (name for names in module.decorated.values() for name in names)
        if any(TASK_LOGGER_SIGNAL in name for name in (*bound, *decorators)):
            return True
        is_by_name = any(name.startswith("celery.signals.") for name in bound)
        if "celery.signals" in (*bound, *module.imports) and not is_by_name:
            return True  # The facts do not show which of the signals it uses.
    return False


def handler_of(
    file: PythonFile, connect: cst.BaseExpression, receiver: cst.BaseExpression | None
) -> list[tuple[str, list[Use]]]:
    """The uses of each argument, in the function that ``connect`` decorates or that ``receiver``
    is. Raises `Unclear` if there may be others."""
    function: cst.CSTNode | None = receiver
    if isinstance(file.parent(connect), cst.Decorator):
        function = file.enclosing(connect, cst.FunctionDef)
    elif isinstance(receiver, cst.Name) and len(bound := file.resolver.assignments(receiver)) == 1:
        function = bound[0].node
    if not isinstance(function, cst.FunctionDef | cst.Lambda):
        raise Unclear(UNCHECKED)
    params = function.params
    named = (*params.params, *params.kwonly_params)
    arguments = [(each.name.value, uses_of_variable(file, each.name)) for each in named]
    for use in uses_of_variable(file, params.star_kwarg.name) if params.star_kwarg else ():
        if item := _item(file, use):
            arguments.append((item[0], uses_of(file, item[1])))
        elif not is_only_shown(file, use.node):
            raise Unclear(UNCHECKED)
    return [(name, uses) for name, uses in arguments if uses]


def check_argument(file: PythonFile, signal: str, name: str, uses: list[Use]) -> None:
    """Raises `Unclear` if the handler of a task signal uses what a converted app lacks."""
    if name in LOST:
        raise Unclear(f"{name} has no native counterpart")
    for use in uses:
        parent = file.parent(use.node)
        if name == "headers" and signal in PUBLISHING:
            item = _item(file, use)
            if (_tested_key(file, use) if item is None else item[0]) in PROTOCOL_HEADERS:
                raise Unclear("headers has only id, task, argsrepr, kwargsrepr and the job's own")
        elif isinstance(parent, cst.Attribute):
            is_task = name in ("sender", "task") and signal not in PUBLISHING
            member = parent.attr.value
            if (
                (is_task and member in OF_CELERY - OF_CONVERTED)
                or (name == "request" and member in MISSING_FIELDS)
                or (name == "einfo" and member not in OF_EINFO)
                or name == "reason"
            ):
                raise Unclear(f"{name}.{member} has no native counterpart")
            if is_task and member == "request":
                check_argument(file, signal, member, uses_of(file, parent))


def _tested_key(file: PythonFile, use: Use) -> str | None:
    """The key of ``"key" in mapping``."""
    target = file.parent(use.node)
    if isinstance(target, cst.ComparisonTarget) and isinstance(target.operator, cst.In | cst.NotIn):
        comparison = file.parent(target)
        return literal_text(comparison.left) if isinstance(comparison, cst.Comparison) else None
    return None


def _item(file: PythonFile, use: Use) -> tuple[str, cst.BaseExpression] | None:
    """The key and the expression of ``mapping["key"]`` or ``mapping.get("key")``."""
    parent = file.parent(use.node)
    if isinstance(parent, cst.Subscript) and isinstance(parent.slice[0].slice, cst.Index):
        key = literal_text(parent.slice[0].slice.value)
        return None if key is None else (key, parent)
    name, call = method_call(file, use.node) or ("", None)
    key = literal_text(call.args[0].value) if call and call.args and name == "get" else None
    return None if key is None or call is None else (key, call)
