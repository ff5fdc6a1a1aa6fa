"""Rebuild a task's exception from its stored text. Nothing is imported, and no text is run."""

from __future__ import annotations

import ast
import datetime
import sys
from collections.abc import Callable
from decimal import Decimal
from typing import Any
from uuid import UUID

from taskmq.records import Failure

__all__ = ["RETRY_SIGNAL", "rebuild"]

RETRY_SIGNAL = "taskmq.errors.RetryJob"
CELERY_NAMES = {
    RETRY_SIGNAL: "MaxRetriesExceededError",
    "taskmq.errors.RejectJob": "Reject",
}
"""Control signals that a job can fail with. They are no exceptions that a caller could catch."""
TYPES: dict[str, Callable[..., Any]] = {
    "datetime.date": datetime.date,
    "datetime.datetime": datetime.datetime,
    "datetime.time": datetime.time,
    "Decimal": Decimal,
    "UUID": UUID,
}


def rebuild(failure: Failure) -> Exception:
    """An instance of the original class if this process has imported it and it accepts the stored
    arguments; otherwise of a new class with the same name."""
    args = _arguments(failure)
    if failure.type in CELERY_NAMES:
        return _substitute("celery.exceptions", CELERY_NAMES[failure.type], args)
    module, _, name = failure.type.rpartition(".")
    kind = _imported_class(failure.type)
    if kind is not None:
        try:
            return kind(*args)
        except Exception:  # its constructor takes other arguments than it stores
            return _substitute(module, name, args)
    return _substitute(module, name, args)


def _arguments(failure: Failure) -> list[Any]:
    """An argument that cannot be restored becomes text."""
    args = []
    for text in failure.args:
        try:
            args.append(_value(ast.parse(text, mode="eval").body))
        except (ArithmeticError, RecursionError, SyntaxError, TypeError, ValueError):
            args.append(failure.message if len(failure.args) == 1 else text)
    return args


def _value(node: ast.expr) -> Any:
    """A literal, or a value of a type that Celery's JSON keeps."""
    if isinstance(node, ast.Call) and (kind := TYPES.get(ast.unparse(node.func))):
        keywords = {str(each.arg): _value(each.value) for each in node.keywords}
        return kind(*map(_value, node.args), **keywords)
    if isinstance(node, ast.Attribute) and ast.unparse(node) == "datetime.timezone.utc":
        return datetime.timezone.utc
    return ast.literal_eval(node)


def _substitute(module: str, name: str, args: list[Any]) -> Exception:
    error: Exception = type(name, (Exception,), {"__module__": module})(*args)
    return error


def _imported_class(full_name: str) -> type[Exception] | None:
    parts = full_name.split(".")
    for length in range(len(parts) - 1, 0, -1):
        found: object = sys.modules.get(".".join(parts[:length]))
        for part in parts[length:]:
            found = getattr(found, "__dict__", {}).get(part)
        if isinstance(found, type) and issubclass(found, Exception):
            return found
    return None
