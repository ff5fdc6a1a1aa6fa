"""Detect a task whose call returned without running its code."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any

from taskmq.errors import EncodeError

__all__ = ["LAZY_TYPES", "refuse_unstarted"]

LAZY_TYPES = frozenset({AsyncGeneratorType, CoroutineType, GeneratorType})


def refuse_unstarted(result: Any, function: Callable[..., Any]) -> None:
    """Raise `EncodeError` if ``function`` has left its work to a coroutine or a generator."""
    if type(result) is CoroutineType:
        result.close()
        raise EncodeError(
            f"the task returned the coroutine {result.__qualname__}() without running it: make the "
            "task, and the wrapper of each decorator on it, an `async def` that awaits it"
        )
    written = inspect.unwrap(function)
    is_generator = inspect.isgeneratorfunction(written) or inspect.isasyncgenfunction(written)
    if is_generator and type(result) in LAZY_TYPES:
        raise EncodeError("the task is a generator, so its code did not run: remove its `yield`")
