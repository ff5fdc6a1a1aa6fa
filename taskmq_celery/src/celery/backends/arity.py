"""Decide from its signature whether an error callback takes the exception."""

from __future__ import annotations

import inspect
from collections.abc import Mapping, Sequence
from types import MethodType
from typing import Any

from taskmq.base.introspection.signatures import signature_of

__all__ = ("takes_new_style",)

POSITIONAL = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)


def takes_new_style(
    task: Any, args: Sequence[Any], kwargs: Mapping[str, Any], errback: Any
) -> bool:
    """Whether an error callback is called with request, exception and traceback.

    A callback with one parameter, or with one left after its own arguments, gets the failed task's
    id instead. So does a bound task (``bind=True``), which may need its own request in order to
    retry.
    """
    function = task.run
    if isinstance(function, MethodType):
        return False
    signature = signature_of(function)
    kinds = [each.kind for each in signature.parameters.values()]
    if inspect.Parameter.VAR_POSITIONAL in kinds:
        return True
    if sum(kind in POSITIONAL for kind in kinds) < 2:
        return False
    if errback.get("immutable") or not (args or kwargs):
        return True
    return _accepts(signature, 3, args, kwargs) or not _accepts(signature, 1, args, kwargs)


def _accepts(
    signature: inspect.Signature, count: int, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> bool:
    """Whether ``count`` more positional arguments fit beside the callback's own."""
    try:
        signature.bind(*range(count), *args, **kwargs)
    except TypeError:
        return False
    return True
