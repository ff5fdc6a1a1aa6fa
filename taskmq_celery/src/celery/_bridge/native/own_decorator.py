"""Declare a native task through a ``task()`` that the app's class, or an assignment, replaces."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from celery import _state

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["has_own_decorator", "through_own_decorator"]

OF_CELERY = ("base", "bind", "name")


def has_own_decorator(app: Celery) -> bool:
    """Whether ``app.task`` is not Celery's method."""
    owner = next(each for each in type(app).__mro__ if "task" in vars(each))
    return "task" in vars(app) or not owner.__module__.startswith("celery.")


def through_own_decorator(
    app: Celery, declare: Callable[..., Any], function: Any, options: dict[str, Any]
) -> Any:
    """Call ``app.task`` with Celery's part of the options. Where that calls Celery's own method,
    ``declare`` makes a native task from the function and the options that arrive there."""
    native = {name: value for name, value in options.items() if name not in (*OF_CELERY, "celery")}
    given = {name: options[name] for name in OF_CELERY if name in options}
    given |= options.get("celery", {})
    is_bare = function is not None or (bool(native) and native.keys() == options.keys())
    arrived = []

    def arrive(*args: Any, **changed: Any) -> Any:
        def make(body: Callable[..., Any]) -> Any:
            arrived.append(body)
            return declare(body, celery=changed, **native)

        return make(*args) if args else make

    def decorate(body: Callable[..., Any]) -> Any:
        token = _state.native_declaration.set((app, arrive))
        try:
            made = app.task(body, **given) if is_bare else app.task(**given)(body)
        finally:
            _state.native_declaration.reset(token)
        return made if arrived else declare(body, **options)

    return decorate if function is None else decorate(function)
