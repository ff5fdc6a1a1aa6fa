"""Rebuild a task's exception from its stored text. Nothing is imported, and no text is run."""

from __future__ import annotations

import ast
import datetime
from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal
from typing import Any
from uuid import UUID

from taskmq.base.datetime_classes import REAL_CLASSES
from taskmq.base.introspection.exception_classes import imported_class, stand_in_class
from taskmq.errors import TaskmqError
from taskmq.records import Failure

__all__ = ["RETRY_SIGNAL", "MaxRetriesExceededError", "as_meta", "from_meta", "rebuild"]

RETRY_SIGNAL = "taskmq.errors.RetryJob"
PLAIN = (str, int, float, list, tuple, dict, type(None))
TYPES: dict[str, Callable[..., Any]] = {
    **{f"datetime.{name}": REAL_CLASSES[name] for name in ("date", "datetime", "time")},
    "datetime.timedelta": datetime.timedelta,
    "datetime.timezone": datetime.timezone,
    "Decimal": Decimal,
    "UUID": UUID,
}
CONSTANTS = {"datetime.timezone.utc": datetime.timezone.utc} | {
    name: float(name) for name in ("inf", "-inf", "nan")
}


class MaxRetriesExceededError(TaskmqError):
    """A task has called ``retry()`` without an error, and has no retry left."""


CELERY_NAMES = {
    RETRY_SIGNAL: ("MaxRetriesExceededError", MaxRetriesExceededError),
    "taskmq.compat.retries.Retry": ("Retry", Exception),
    "taskmq.errors.RejectJob": ("Reject", Exception),
}
"""Control signals that a job can fail with. They are no exceptions that a caller could catch."""


def as_meta(error: Exception) -> dict[str, Any]:
    """An exception as the ``meta`` of ``update_state``, in Celery's format."""
    kind = type(error)
    args = [each if isinstance(each, PLAIN) else repr(each) for each in error.args]
    return {"exc_type": kind.__qualname__, "exc_module": kind.__module__, "exc_message": args}


def from_meta(meta: Any) -> Any:
    """The reverse of `as_meta`. Any other value is returned unchanged."""
    if not isinstance(meta, dict) or "exc_type" not in meta:
        return meta
    message = meta.get("exc_message", [])
    args = list(message) if isinstance(message, list | tuple) else [message]
    return _instance(f"{meta.get('exc_module') or 'builtins'}.{meta['exc_type']}", args)


def rebuild(failure: Failure) -> Exception:
    """An instance of the original class if this process has imported it and it accepts the stored
    arguments; otherwise of a new class with the same name."""
    args = _arguments(failure)
    if failure.type in CELERY_NAMES:
        name, base = CELERY_NAMES[failure.type]
        error: Exception = type(name, (base,), {"__module__": "celery.exceptions"})(*args)
        return error
    return _instance(failure.type, args)


def _instance(path: str, args: list[Any]) -> Exception:
    kind = imported_class(path)
    if kind is not None and issubclass(kind, Exception):
        with suppress(Exception):  # its constructor may take other arguments than it stores
            return kind(*args)
    return stand_in_class(path)(*args)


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
    if isinstance(node, ast.Dict):
        pairs = zip(node.keys, node.values, strict=True)
        return {_value(key): _value(value) for key, value in pairs if key is not None}
    if isinstance(node, ast.List | ast.Tuple):
        return (list if isinstance(node, ast.List) else tuple)(map(_value, node.elts))
    if not isinstance(node, ast.Constant) and (text := ast.unparse(node)) in CONSTANTS:
        return CONSTANTS[text]
    return ast.literal_eval(node)
