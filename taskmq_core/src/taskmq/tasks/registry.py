"""Map task names to tasks.

A name from a message is only looked up here; it is never imported.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Generic, Protocol, TypeVar

from taskmq.base.validation import nearest
from taskmq.errors import ConfigError, UnknownTask

__all__ = ["Registry"]


class Named(Protocol):
    """Anything that has a task name."""

    @property
    def name(self) -> str: ...


T = TypeVar("T", bound=Named)


class Registry(Generic[T]):
    """The tasks of one app. Built-in tasks can be found by name, but are not listed."""

    def __init__(self, builtin: Iterable[T] = ()) -> None:
        self._tasks: dict[str, T] = {}
        self._known = {task.name: task for task in builtin}
        self.find = self._known.get
        """The task of that name, or ``None``."""

    def add(self, task: T) -> None:
        """Raises `ConfigError` if another task has that name."""
        known = self._known.setdefault(task.name, task)
        if known is not task:
            raise ConfigError(
                f"two tasks are named {task.name!r}; give one of them another name=..."
            )
        self._tasks[task.name] = task

    def __getitem__(self, name: str) -> T:
        try:
            return self._known[name]
        except KeyError:
            raise UnknownTask(f"no task {name!r}{nearest(name, self._tasks)}") from None

    def resolve(self, name: str) -> T:
        """The task with that name, or the only one whose name ends in it after a dot. For names in
        code, never for those in messages. Raises `UnknownTask`."""
        matches = [] if name in self._known else [n for n in self._tasks if n.endswith(f".{name}")]
        if len(matches) > 1:
            raise UnknownTask(f"several tasks are called {name!r}: {', '.join(sorted(matches))}")
        return self[matches[0] if matches else name]

    def __contains__(self, name: object) -> bool:
        return name in self._tasks

    def __iter__(self) -> Iterator[T]:
        return iter(list(self._tasks.values()))

    def __len__(self) -> int:
        return len(self._tasks)

    def names(self) -> list[str]:
        return sorted(self._tasks)
