"""Rebuild exceptions from the failures that the engine stores.

Only a class that is already imported and derives from ``BaseException`` is ever called, and its
arguments are plain literals.
"""

from __future__ import annotations

import ast
import sys
from typing import Any

from billiard.exceptions import TimeLimitExceeded
from kombu.exceptions import EncodeError

from taskmq.records import Failure
from taskmq_celery.encoded_failures import decode_failure

__all__ = ["class_named", "failure_fields", "rebuild_exception"]


def failure_fields(conf: Any, failure: Failure) -> dict[str, Any]:
    """The ``result`` and ``traceback`` of a task with this stored failure."""
    failure = decode_failure(failure, (*conf.accept_content, *(conf.result_accept_content or ())))
    return {"result": rebuild_exception(failure), "traceback": failure.traceback}


def rebuild_exception(failure: Failure) -> BaseException:
    """Rebuild the exception of a failure whose text is not encoded.

    If its class is not imported in this process, a new class of the same name is used.
    """
    if failure.type == "taskmq.errors.EncodeError":
        return EncodeError(failure.message)
    if failure.type == "taskmq.errors.HardTimeLimit":
        timeout_error: BaseException = TimeLimitExceeded(_literal(failure.args[-1]))
        return timeout_error
    kind = class_named(failure.type)
    arguments = tuple(_literal(text) for text in failure.args)
    error = _instantiate(kind, arguments)
    if error is None or (not arguments and str(error) != failure.message):
        error = _instantiate(kind, (failure.message,))
    return error or Exception(f"{failure.type}({failure.message})")


def _instantiate(kind: type[BaseException], arguments: tuple[Any, ...]) -> BaseException | None:
    try:
        return kind(*arguments)
    except Exception:  # its constructor takes other arguments
        return None


def class_named(path: str) -> type[BaseException]:
    """Find an exception class by its path, without importing anything."""
    parts = path.split(".")
    for cut in range(len(parts) - 1, 0, -1):
        module = sys.modules.get(".".join(parts[:cut]))
        if module is None:
            continue
        found = _attribute(module, parts[cut:])
        if isinstance(found, type) and issubclass(found, BaseException):
            return found
        break
    module_name, _, name = path.rpartition(".")
    return type(name or path, (Exception,), {"__module__": module_name or __name__})


def _attribute(module: Any, names: list[str]) -> Any:
    """Look up nested classes without running descriptors or ``__getattr__``."""
    found: Any = module
    for name in names:
        found = vars(found).get(name) if hasattr(found, "__dict__") else None
        if not isinstance(found, type):
            return None
    return found


def _literal(text: str) -> Any:
    try:
        return ast.literal_eval(text)
    except (ValueError, SyntaxError, MemoryError, RecursionError):
        return text
