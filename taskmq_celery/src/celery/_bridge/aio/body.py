"""The body of an ``async def`` task: an asyncio task that a soft time limit can interrupt."""

from __future__ import annotations

import asyncio
import concurrent.futures
import sys
from collections.abc import Callable, Coroutine, Generator
from contextvars import Context, copy_context
from queue import SimpleQueue
from typing import Any, NamedTuple

from billiard.exceptions import SoftTimeLimitExceeded

from celery._state import _task_stack
from celery.utils.task_stacks import use_context
from taskmq import errors
from taskmq.frontend.aio import call_soon

__all__ = ["Body", "Ending", "portable_context", "run_on_loop"]


class Ending(NamedTuple):
    """The return value or the exception of a call."""

    value: Any = None
    error: BaseException | None = None

    def result(self) -> Any:
        if self.error is not None:
            raise self.error
        return self.value


class SoftLimit(SoftTimeLimitExceeded, errors.SoftTimeLimit, asyncio.CancelledError):  # type: ignore[misc]
    """The task catches it as Celery's exception. Libraries see a cancellation, and clean up."""

    def __reduce__(self) -> tuple[Any, ...]:
        return SoftTimeLimitExceeded, ()


# Stored results name the class, and Celery's clients must be able to rebuild it.
SoftLimit.__name__ = SoftLimit.__qualname__ = SoftTimeLimitExceeded.__name__
SoftLimit.__module__ = SoftTimeLimitExceeded.__module__


class Body:
    """Starts a coroutine on the running loop, and passes its `Ending` to ``on_end``.

    `interrupt` needs ``is_interruptible``, which costs a little at every ``await``.
    """

    __slots__ = ("_coroutine", "_ending", "_is_interrupted", "_on_end", "_task")

    def __init__(
        self,
        coroutine: Coroutine[Any, Any, Any],
        variables: Context,
        on_end: Callable[[Ending], None],
        *,
        is_interruptible: bool,
    ) -> None:
        self._coroutine = coroutine
        self._on_end = on_end
        self._ending: Ending | None = None
        self._is_interrupted = False
        self._task = variables.run(asyncio.create_task, self._run(is_interruptible))
        self._task.add_done_callback(self._ended)

    def interrupt(self) -> None:
        """Raise ``SoftTimeLimitExceeded`` at the current ``await``."""
        self._is_interrupted = True
        self._task.cancel()

    def cancel(self) -> None:
        self._is_interrupted = False
        self._task.cancel()

    async def _run(self, is_interruptible: bool) -> None:
        try:
            self._ending = Ending(await (self if is_interruptible else self._coroutine))
        except BaseException as error:  # SystemExit would stop the loop
            self._ending = Ending(error=_as_failure(error))

    def __await__(self) -> Generator[Any, None, Any]:
        """Await the coroutine, and replace the cancellation that `interrupt` causes."""
        try:
            awaited = self._coroutine.send(None)
            while True:
                thrown = None
                try:
                    yield awaited
                except BaseException as error:
                    thrown = self._replaced(error)
                if thrown is None:
                    awaited = self._coroutine.send(None)
                else:
                    awaited = self._coroutine.throw(thrown)
        except StopIteration as end:
            return end.value

    def _replaced(self, error: BaseException) -> BaseException:
        if not (self._is_interrupted and isinstance(error, asyncio.CancelledError)):
            return error
        self._is_interrupted = False
        if sys.version_info >= (3, 11):
            self._task.uncancel()
        return SoftLimit()

    def _ended(self, task: asyncio.Task[None]) -> None:
        ending, self._ending = self._ending, None
        if ending is None:  # cancelled before its first step
            self._coroutine.close()
            ending = Ending(error=_as_failure(self._replaced(asyncio.CancelledError())))
        self._on_end(ending)


def _as_failure(error: BaseException) -> BaseException:
    """Convert a cancellation to an ``Exception``, which the tracer records as a failure."""
    cause = error
    while len(grouped := list(getattr(cause, "exceptions", ()))) == 1:  # from a task group
        cause = grouped[0]
    if isinstance(cause, SoftLimit):
        failure: BaseException = SoftTimeLimitExceeded()
    elif isinstance(error, asyncio.CancelledError):
        failure = concurrent.futures.CancelledError(*error.args)
    else:
        return error
    return failure.with_traceback(cause.__traceback__)


def portable_context() -> Context:
    """A copy of the current context in which another thread finds the running task."""
    variables = copy_context()
    variables.run(use_context, [_task_stack, *(task.request_stack for task in _task_stack.stack)])
    return variables


def run_on_loop(loop: asyncio.AbstractEventLoop, coroutine: Coroutine[Any, Any, Any]) -> Any:
    """Run a coroutine on another thread's loop, and block until it ends.

    A soft time limit of this thread is raised inside the coroutine. Any other interruption cancels
    it.
    """
    ended: SimpleQueue[Ending] = SimpleQueue()
    started: list[Body] = []
    variables = portable_context()
    loop.call_soon_threadsafe(
        lambda: started.append(Body(coroutine, variables, ended.put, is_interruptible=True))
    )
    try:
        try:
            ending = ended.get()
        except SoftTimeLimitExceeded:
            call_soon(loop, lambda: started[0].interrupt())
            ending = ended.get()
    except BaseException:
        call_soon(loop, lambda: started[0].cancel())
        raise
    return ending.result()
