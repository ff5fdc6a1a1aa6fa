"""Check that a signal handler uses only arguments that ``taskmq.compat.on_signal`` keeps."""

from __future__ import annotations

import libcst as cst

from taskmq_migrate.names import literal_text
from taskmq_migrate.problems import Unclear
from taskmq_migrate.pythonfile import PythonFile

from .flows import Use, method_call, uses_of, uses_of_variable

__all__ = ["SIGNALS", "check_handler"]

PUBLISHING = ("before_task_publish", "after_task_publish")
SIGNALS = (
    *PUBLISHING,
    *(f"task_{n}" for n in ("prerun", "postrun", "success", "failure", "retry")),
)
LOST = frozenset(
    {"body", "declare", "einfo", "exchange", "properties", "reason", "retry_policy", "signal"}
)
ATTRIBUTES = {
    "sender": {"name", "__name__", "request"},
    "task": {"name", "__name__", "request"},
    "request": {"id", "task"},
}
"""The attributes of a task and of a request that are the same natively."""
PROTOCOL_HEADERS = frozenset(
    {"eta", "expires", "group", "group_index", "ignore_result", "lang"}
    | {"origin", "parent_id", "retries", "root_id", "shadow", "stamps", "timelimit"}
)


def check_handler(file: PythonFile, function: cst.FunctionDef, signal: str) -> None:
    """Raises `Unclear` for an argument whose use would change."""
    params = function.params
    if function.asynchronous is not None or any(
        file.is_(name, "builtins.locals") and function in file.ancestors(name)
        for name in file.nodes(cst.Name)
    ):
        raise Unclear("its use of its arguments cannot be followed")
    code = file.code(function.body)
    if "AsyncResult" in code or ".result(" in code:
        raise Unclear("a result is stored only after the middleware has run")
    for param in (*params.params, *params.kwonly_params):
        _check(file, signal, param.name.value, uses_of_variable(file, param.name))
    if params.star_kwarg is not None:
        for use in uses_of_variable(file, params.star_kwarg.name):
            item = _item(file, use)
            if item is None:
                raise Unclear(f"it uses all of **{params.star_kwarg.name.value}")
            _check(file, signal, item[0], uses_of(file, item[1]))


def _check(file: PythonFile, signal: str, argument: str, uses: list[Use]) -> None:
    if argument == "sender" and signal in PUBLISHING:  # the task's name
        return
    for use in uses:
        parent = file.parent(use.node)
        if argument in LOST:
            raise Unclear(f"{argument} has no native counterpart")
        if argument == "headers" and signal in PUBLISHING:
            item = _item(file, use)
            key = _tested_key(file, use) if item is None else item[0]
            if key is None or key in PROTOCOL_HEADERS:
                raise Unclear("headers has only id, task, argsrepr, kwargsrepr and the job's own")
        elif argument in ATTRIBUTES and not isinstance(parent, cst.Comparison):
            if (
                not isinstance(parent, cst.Attribute)
                or parent.attr.value not in ATTRIBUTES[argument]
            ):
                raise Unclear(f"{argument} has other attributes natively")
            if parent.attr.value == "request":
                _check(file, signal, "request", uses_of(file, parent))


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
