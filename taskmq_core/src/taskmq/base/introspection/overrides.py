"""Tell taskmq's own methods from a program's overrides and mocks of them.

On an event loop, the async API calls or bypasses the marked methods. A replacement may block, and
must not be skipped, so it is called in a thread.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable
from types import FunctionType, MethodType
from typing import TypeVar

from taskmq.errors import ConfigError

from .signatures import signature_of

__all__ = ["are_loop_safe", "check_signatures", "loop_safe"]

F = TypeVar("F", bound=Callable[..., object])

_loop_safe: set[object] = set()


def loop_safe(function: F) -> F:
    """Mark a method for which the async API needs no thread."""
    _loop_safe.add(function)
    return function


def are_loop_safe(*methods: object) -> bool:
    """Whether each of these bound methods is marked as `loop_safe`."""
    for method in methods:
        function = method.__func__ if type(method) is MethodType else None
        if type(function) is not FunctionType or function not in _loop_safe:
            return False
    return True


def check_signatures(instance: object, base: type, names: Iterable[str], subject: str) -> None:
    """Raises `ConfigError` if a method of ``instance`` cannot be called as that of ``base``."""
    for name in names:
        method, original = getattr(instance, name), getattr(base, name)
        if inspect.ismethod(method) and method.__func__ is original:
            continue
        parameters = list(signature_of(original).parameters)
        try:
            _outer_signature(method).bind(*parameters[1:])
        except ValueError:  # it has no signature
            continue
        except TypeError as error:
            raise ConfigError(
                f"{subject}: {name} is called as {name}({', '.join(parameters)}), so give it "
                f"these parameters ({error})"
            ) from None


def _outer_signature(method: Callable[..., object]) -> inspect.Signature:
    """A decorator may change the arguments that the function inside it gets."""
    return signature_of(method, follow_wrapped=False)
