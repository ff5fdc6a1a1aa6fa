"""Rebuild a task's exception from its stored text. Nothing is imported, and no text is run."""

from __future__ import annotations

import ast
import sys
from typing import Any

from taskmq.records import Failure

__all__ = ["rebuild"]


def rebuild(failure: Failure) -> Exception:
    """An instance of the original class if this process has imported it and it accepts the stored
    arguments; otherwise of a new class with the same name."""
    try:
        args = [ast.literal_eval(text) for text in failure.args]
    except (ValueError, SyntaxError, TypeError, RecursionError):
        args = [failure.message]
    module, _, name = failure.type.rpartition(".")
    kind = _imported_class(failure.type)
    if kind is not None:
        try:
            return kind(*args)
        except Exception:  # its constructor takes other arguments than it stores
            return _substitute(module, name, args)
    return _substitute(module, name, args)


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
