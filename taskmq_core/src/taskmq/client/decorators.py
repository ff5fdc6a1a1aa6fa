"""The ``@task`` decorator and its types."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, Concatenate, Literal, ParamSpec, Protocol, TypeVar, overload

from taskmq.tasks import CoroutineTask, FunctionTask

from .adoption import announce
from .function_tasks import TaskBase, task_of

__all__ = [
    "BoundTaskDecorator",
    "TaskBase",
    "TaskDecorator",
    "task",
    "task_of",
]

P = ParamSpec("P")
R = TypeVar("R")


class TaskDecorator(Protocol):
    """The decorator that ``@task(...)`` returns."""

    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> CoroutineTask[P, R]: ...

    @overload
    def __call__(self, function: Callable[P, R], /) -> FunctionTask[P, R]: ...


class BoundTaskDecorator(Protocol):
    """The same with ``bind=True``: the first parameter is the task."""

    @overload
    def __call__(
        self, function: Callable[Concatenate[Any, P], Coroutine[Any, Any, R]], /
    ) -> CoroutineTask[P, R]: ...

    @overload
    def __call__(self, function: Callable[Concatenate[Any, P], R], /) -> FunctionTask[P, R]: ...


@overload
def task(function: Callable[P, Coroutine[Any, Any, R]], /) -> CoroutineTask[P, R]: ...


@overload
def task(function: Callable[P, R], /) -> FunctionTask[P, R]: ...


@overload
def task(
    *,
    bind: Literal[False] = False,
    name: str | None = None,
    base: TaskBase | None = None,
    **policy: Any,
) -> TaskDecorator: ...


@overload
def task(
    *,
    bind: Literal[True],
    name: str | None = None,
    base: TaskBase | None = None,
    **policy: Any,
) -> BoundTaskDecorator: ...


def task(
    function: Any = None,
    *,
    bind: bool = False,
    name: str | None = None,
    base: TaskBase | None = None,
    **policy: Any,
) -> Any:
    """A task without an app: an app takes it in when it includes the module.

    >>> @task(queue="email")
    ... def send(to: str) -> str: ...
    >>> app = App(include=["myapp.tasks"])
    """

    def make(body: Callable[..., Any]) -> FunctionTask[..., Any]:
        made = task_of(body, name=name, options=policy, bind=bind, base=base)
        announce(made)
        return made

    return make if function is None else make(function)
