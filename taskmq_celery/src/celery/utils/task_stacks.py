"""The stacks of running tasks and their requests.

They belong to a thread, as in Celery. After `use_context` they belong to the current `contextvars`
context instead, so that coroutines on one event loop each see their own task.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextvars import ContextVar
from typing import Any

from .threads import LocalStack

__all__ = ("TaskStack", "use_context")

_stacks: ContextVar[dict[LocalStack, list[Any]] | None] = ContextVar("task_stacks", default=None)
"""Never changed in place, because child asyncio tasks share the value."""


class TaskStack(LocalStack):
    """A stack of the thread, or of the context after `use_context`."""

    def __init__(self) -> None:
        self._items: list[Any] = []

    @property
    def stack(self) -> list[Any]:
        stacks = _stacks.get()
        return self._items if stacks is None else stacks.get(self, [])

    @stack.setter
    def stack(self, items: list[Any]) -> None:
        self._items = items

    def push(self, obj: Any) -> None:
        if (stacks := _stacks.get()) is None:
            self._items.append(obj)
        else:
            _stacks.set({**stacks, self: [*stacks.get(self, ()), obj]})

    def pop(self) -> Any:
        if (stacks := _stacks.get()) is None:
            return self._items.pop() if self._items else None
        *rest, top = stacks.get(self) or [None]
        _stacks.set({**stacks, self: rest})
        return top

    @property
    def top(self) -> Any:
        stacks = _stacks.get()
        items = self._items if stacks is None else stacks.get(self)
        return items[-1] if items else None


def use_context(inherited: Iterable[LocalStack] = ()) -> None:
    """Keep the stacks in the current context from now on. ``inherited`` ones keep their items."""
    if _stacks.get() is None:
        _stacks.set({each: list(each.stack) for each in inherited})
