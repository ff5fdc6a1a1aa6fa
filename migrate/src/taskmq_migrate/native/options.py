"""Translate the options of a Celery call to native job options."""

from __future__ import annotations

import re

import libcst as cst

from taskmq_migrate.edits.arguments import Arguments, Parts, is_literal
from taskmq_migrate.parsing.names import literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear

from .limits import time_limit_of
from .priorities import priority_of

__all__ = ["OF_SUBMIT", "ONLY_JSON", "has_unknown_instant", "options_of", "refused_option"]

OF_SUBMIT = frozenset({"eta", "expires", "headers", "priority", "queue", "timeout"})
"""The options that ``submit`` accepts; all others need ``call(…).options(…)``."""

RENAMED = {
    "countdown": "eta",
    "eta": "eta",
    "expires": "expires",
    "headers": "headers",
    "queue": "queue",
    "soft_time_limit": "timeout",
    "task_id": "id",
    "time_limit": "hard_timeout",
}
ONLY_JSON = "a converted app sends only JSON; pass values that JSON keeps, and remove it"
NO_OPTION = "a native job has no such option; remove it"
REFUSED = {
    "link": "write (first.s(...) | second.s(...)).delay(), whose result is that of the second",
    "link_error": "send the handler from an except clause in the task, and raise the error again",
    **dict.fromkeys(("argsrepr", "chain", "chord", "group_id", "kwargsrepr", "retries"), NO_OPTION),
    **dict.fromkeys(
        ("connection", "producer", "publisher", "route_name", "router"),
        "a native job goes to the store of its app, and only queue= chooses where it runs",
    ),
}
"""The options that a converted app refuses at run time."""
RANDOM = re.compile(r"\b(?:uuid[147]?|gen_unique_id)\(\)|\btoken_(?:hex|urlsafe)\(")
NAIVE = re.compile(r"\butcnow\(|\bdatetime\.(?:now|today)\(\)")
AWARE = re.compile(r"\btimezone\.now\(\)|\.now\([^)]|\btzinfo=|\.astimezone\(|\bmake_aware\(")


def has_unknown_instant(file: PythonFile, given: dict[str, cst.BaseExpression]) -> bool:
    """Whether ``eta`` may be a naive datetime, which a native job refuses."""
    eta = given.get("eta")
    return eta is not None and not is_literal(eta, "None") and not AWARE.search(_origin(file, eta))


def _origin(file: PythonFile, node: cst.BaseExpression) -> str:
    value, _ = file.bound_to(node)
    return file.code(value or node)


def refused_option(call: cst.Call) -> str:
    """The advice for an option of a call that has no counterpart; empty if there is none."""
    given = Arguments.of(call).keywords
    names = [name for name in given if name in REFUSED and not is_literal(given[name], "None")]
    if literal_text(given.get("serializer")) not in (None, "json"):
        return f"serializer: {ONLY_JSON}"
    return f"{names[0]}: {REFUSED[names[0]]}" if names else ""


def _may_reuse_id(file: PythonFile, given: dict[str, cst.BaseExpression]) -> bool:
    """Whether ``task_id`` may be an earlier call's. A native job with such an id is dropped."""
    task_id = given.get("task_id")
    if task_id is None or is_literal(task_id, "None"):
        return False
    value, _ = file.bound_to(task_id)
    made = value or task_id
    is_made_for_call = file.enclosing(made, cst.FunctionDef) is file.enclosing(
        task_id, cst.FunctionDef
    ) and file.enclosing(made, cst.For) is file.enclosing(task_id, cst.For)
    return not (is_made_for_call and RANDOM.search(file.code(made)))


def options_of(file: PythonFile, given: dict[str, cst.BaseExpression]) -> dict[str, Parts]:
    """Translate Celery's options to native ones. Raises `Unclear`."""
    if _may_reuse_id(file, given):
        raise Unclear("task_id: a native job is dropped if its id exists; make a new id each time")
    found: dict[str, Parts] = {}
    for name, value in given.items():
        if is_literal(value, "None") or (name == "retry" and is_literal(value, "True")):
            continue
        origin = _origin(file, value) if name in ("eta", "expires") else ""
        if NAIVE.search(origin) and not AWARE.search(origin):
            raise Unclear(
                f"{name}: a native job needs an aware datetime, or seconds; "
                "use datetime.now(timezone.utc)"
            )
        if name == "serializer" and literal_text(value) == "json":
            continue
        if name == "ignore_result" and is_literal(value, "True", "False"):
            found["store_result"] = (str(is_literal(value, "False")),)
        elif name == "priority":
            found[name] = priority_of(file, value)
        elif name == "expiration" and file.facts.broker == "redis":
            continue  # a message property that Redis ignores
        elif name == "expiration" and file.facts.broker == "amqp" and "expires" not in given:
            found["expires"] = (file.whole(value),)
        elif name in ("soft_time_limit", "time_limit"):
            found[RENAMED[name]] = time_limit_of(file, value)
        elif name in RENAMED and RENAMED[name] not in found:
            found[RENAMED[name]] = (file.whole(value),)
        else:
            raise Unclear(f"{name}: {REFUSED.get(name, NO_OPTION)}")
    return found
