"""Apply the ``timeout`` of an ``async def`` task that runs outside the asyncio pool."""

from __future__ import annotations

import asyncio
from typing import Any

from taskmq.errors import SoftTimeLimit
from taskmq.tasks.context import CoroutineContext
from taskmq.tasks.spec import TaskSpec

from .injected_calls import await_injected

__all__ = ["await_within_timeout"]


class _Timeout:
    """An `Interrupter` whose only cause is the timeout."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._timer: asyncio.TimerHandle | None = None
        self._has_expired = False

    def hold(self, context: CoroutineContext) -> None:
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(self._seconds, self._expire, asyncio.current_task())

    def release(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def root_cause(self, error: BaseException) -> BaseException:
        if not (self._has_expired and isinstance(error, asyncio.CancelledError)):
            return error
        cause = SoftTimeLimit(f"timeout of {self._seconds:g} s is over")
        return cause.with_traceback(error.__traceback__)

    def _expire(self, task: asyncio.Task[Any] | None) -> None:
        self._has_expired = task is not None and task.cancel()


async def await_within_timeout(
    spec: TaskSpec, context: CoroutineContext, seconds: float, /, *args: Any, **kwargs: Any
) -> Any:
    """Await a task's body. After ``seconds`` it is cancelled, and `SoftTimeLimit` is raised."""
    timeout = _Timeout(seconds)
    try:
        if spec.injection is not None:
            return await await_injected(spec.injection, context, timeout, *args, **kwargs)
        timeout.hold(context)
        return await spec.body(*args, **kwargs)
    except asyncio.CancelledError as error:
        raise timeout.root_cause(error) from None
    finally:
        timeout.release()
