"""The values that pass between a pool and the executor."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Protocol

import msgspec

from taskmq.jobs.envelope import Envelope
from taskmq.transport import Delivery

if TYPE_CHECKING:
    from taskmq.tasks.context import CoroutineContext, TaskContext
    from taskmq.tasks.middleware import Run
    from taskmq.tasks.spec import TaskSpec
    from taskmq.tasks.task import Task

__all__ = ["Attempt", "Interrupter", "Started", "runs_on_loop"]


class Attempt(msgspec.Struct):
    """A delivery that can be run: its task is known here and its arguments fit."""

    delivery: Delivery
    envelope: Envelope
    task: Task[..., Any]
    args: Sequence[Any]
    kwargs: dict[str, Any]


class Started(msgspec.Struct):
    """An attempt that has begun."""

    attempt: Attempt
    spec: TaskSpec
    context: TaskContext
    run: Run | None = None
    """Keeps the result and the error, if middleware or hooks will need them."""
    has_middleware: bool = False
    is_published: bool = False
    """Whether its outcome must be readable before its hooks are called."""


class Interrupter(Protocol):
    """Cancels a running coroutine and reports the cause."""

    def hold(self, context: CoroutineContext) -> None:
        """The body is starting: cancel it if ``context`` is cancelled or its timeout passes."""

    def release(self) -> None:
        """The body has ended."""

    def root_cause(self, error: BaseException) -> BaseException:
        """Translate an error from the body into the cause of the cancellation, if there was one."""


def runs_on_loop(task: Task[..., Any]) -> bool:
    """Whether the asyncio pool awaits a task, instead of giving it a thread."""
    spec = task._taskmq_spec
    return spec.is_async or spec.on_loop is not None
