"""Rebuild exceptions from the failures that the engine stores.

Only a class that is already imported and derives from ``BaseException`` is ever called, and its
arguments are plain literals.
"""

from __future__ import annotations

import ast
from typing import Any

from billiard.exceptions import TimeLimitExceeded
from kombu.exceptions import EncodeError

from taskmq.base.introspection.exception_classes import imported_class, stand_in_class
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
    return imported_class(path) or stand_in_class(path)


def _literal(text: str) -> Any:
    try:
        return ast.literal_eval(text)
    except (ValueError, SyntaxError, MemoryError, RecursionError):
        return text
