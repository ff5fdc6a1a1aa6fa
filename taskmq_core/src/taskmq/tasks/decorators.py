"""The ``@task`` decorator and its types."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping
from typing import TYPE_CHECKING, Any, Concatenate, Literal, ParamSpec, Protocol, TypeVar, overload

from taskmq.jobs.routes import Router
from taskmq.jobs.task_options import PolicyOptions
from taskmq.states import JobState

from .adoption import announce
from .context import TaskContext
from .function_tasks import TaskBase, task_of
from .task import CoroutineTask, FunctionTask

if TYPE_CHECKING:
    from typing_extensions import Unpack

__all__ = [
    "BoundTaskDecorator",
    "TaskBase",
    "TaskDecorator",
    "TaskOptions",
    "task",
    "task_of",
]

P = ParamSpec("P")
R = TypeVar("R")


class TaskOptions(PolicyOptions, total=False):
    """The keywords of ``@app.task(...)`` and ``@task(...)``, besides ``bind``, ``name`` and
    ``base``. A hook is a plain or ``async def`` function with the parameters of the `Task` method
    of that name, including the task itself. ``celery`` holds options of Celery's decorator, and
    needs a Celery app."""

    router: Router | None
    serializer: str | None
    celery: Mapping[str, Any]
    before_start: Callable[[Any, TaskContext], object]
    on_success: Callable[[Any, TaskContext, Any], object]
    on_failure: Callable[[Any, TaskContext, Any], object]
    on_retry: Callable[[Any, TaskContext, Any], object]
    on_lost: Callable[[Any, TaskContext, Any], object]
    after_return: Callable[[Any, TaskContext, JobState], object]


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
    **policy: Unpack[TaskOptions],
) -> TaskDecorator: ...


@overload
def task(
    *,
    bind: Literal[True],
    name: str | None = None,
    base: TaskBase | None = None,
    **policy: Unpack[TaskOptions],
) -> BoundTaskDecorator: ...


# A base class can declare options of its own, so any name is accepted with one.
@overload
def task(
    *, bind: Literal[False] = False, name: str | None = None, base: TaskBase | None, **policy: Any
) -> TaskDecorator: ...


@overload
def task(
    *, bind: Literal[True], name: str | None = None, base: TaskBase | None, **policy: Any
) -> BoundTaskDecorator: ...


def task(
    function: Any = None,
    *,
    bind: bool = False,
    name: str | None = None,
    base: TaskBase | None = None,
    **policy: Any,
) -> Any:
    """Declare a task without an app. It belongs to the app that includes its module.

    >>> @task(queue="email")
    ... def send(to: str) -> str: ...
    >>> app = App(include=["shop.tasks"])
    """

    def make(body: Callable[..., Any]) -> FunctionTask[..., Any]:
        made = task_of(body, name=name, options=policy, bind=bind, base=base)
        announce(made, needs_front_end="celery" in policy)
        return made

    return make if function is None else make(function)
