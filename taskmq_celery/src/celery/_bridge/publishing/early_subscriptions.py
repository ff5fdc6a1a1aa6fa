"""Decide which calls subscribe to their task's updates before they are sent.

Redis keeps only a task's latest state, so ``get(on_message=...)`` sees the earlier ones only if the
caller has subscribed before. Celery subscribes for every call, which nearly doubles its cost.
"""

from __future__ import annotations

import inspect
from typing import Any

__all__ = ["EarlySubscriptions"]

MAX_UNUSED = 256
"""How many calls of one task subscribe while no wait has ``on_message``."""


class EarlySubscriptions:
    """A call subscribes if its task is bound, or if the app has had a wait with ``on_message``."""

    def __init__(self) -> None:
        self._has_listened = False
        self._left: dict[str, int] = {}

    def take(self, name: str, task: Any) -> bool:
        """Whether this call subscribes. ``task`` is ``None`` for a call by name."""
        if (left := self._left.get(name)) is None:
            left = MAX_UNUSED if self._has_listened or _is_bound(task) else 0
        if left or task is not None:  # a program can send any number of names
            self._left[name] = max(0, left - 1)
        return left > 0

    def renew(self) -> None:
        """Called for each wait with ``on_message``."""
        self._has_listened = True
        self._left.clear()


def _is_bound(task: Any) -> bool:
    """Whether the task's body gets the task: it has ``bind=True``, or is a class."""
    return task is not None and inspect.ismethod(inspect.unwrap(task.run, stop=inspect.ismethod))
