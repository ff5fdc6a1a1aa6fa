"""Cancel a coroutine of the asyncio pool on timeout, revocation or shutdown.

Most short jobs never suspend, and asyncio can only interrupt a suspended coroutine. So a canceller
is attached to its task, and its timer started, only when the coroutine first suspends.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from taskmq.errors import HardTimeLimit, JobCancelled, SoftTimeLimit
from taskmq.jobs.deliveries import ReleaseInPlace
from taskmq.tasks.context import CoroutineContext
from taskmq.transport import Delivery

__all__ = ["CoroutineCanceller", "call_soon"]


class CoroutineCanceller:
    """Cancels one job's coroutine and records why. See `taskmq.execution.executor.Interrupter`.

    With ``has_hard_limits``, a ``hard_timeout`` cancels it too.
    """

    __slots__ = (
        "_cause",
        "_context",
        "_has_hard_limits",
        "_loop",
        "_since",
        "_timers",
        "ended_by",
        "released",
        "task",
    )

    def __init__(self, loop: asyncio.AbstractEventLoop, *, has_hard_limits: bool = False) -> None:
        self.task: asyncio.Task[None] | None = None
        """The asyncio task to cancel; ``None`` before `attach`."""
        self.released: list[Delivery] | None = None
        """The list that receives the delivery if `cancel_for_shutdown` stops the job."""
        self.ended_by: BaseException | None = None
        """The cause of the cancellation that ended the job, if one did."""
        self._loop = loop
        self._context: CoroutineContext | None = None  # while the body of the task runs
        self._cause: BaseException | None = None  # the cause of the last cancellation
        self._since = 0.0  # event loop time at which a body with a timeout began
        self._has_hard_limits = has_hard_limits
        self._timers: tuple[asyncio.TimerHandle, ...] = ()

    def hold(self, context: CoroutineContext) -> None:
        self._context = context
        if context.envelope.timeout is not None or context.envelope.hard_timeout is not None:
            self._since = self._loop.time()
        if self.task is not None:
            self._arm(self.task, context)

    def attach(self, task: asyncio.Task[None]) -> None:
        """Attach to the task in which the coroutine is suspended, so it can be cancelled."""
        self.task = task
        if self._context is not None:
            self._arm(task, self._context)

    def release(self) -> None:
        context, self._context = self._context, None
        if self.task is None:
            return  # never armed
        if context is not None:
            context.on_cancel = None
        for timer in self._timers:
            timer.cancel()

    def root_cause(self, error: BaseException) -> BaseException:
        if not isinstance(error, asyncio.CancelledError) or self._cause is None:
            return error
        self.ended_by = self._cause
        return self._cause.with_traceback(error.__traceback__)

    def cancel_for_shutdown(self, released: list[Delivery]) -> None:
        """Cancel the coroutine because the shutdown timeout has expired."""
        self.released = released
        if self._context is not None and not isinstance(self._cause, JobCancelled):
            self._context.is_interrupted = True
        self._cancel(ReleaseInPlace("the worker is stopping"))

    def terminate(self, job_id: str) -> None:
        """Cancel the coroutine if it belongs to this job."""
        if self._context is not None and self._context.id == job_id:
            self._cancel(JobCancelled(f"job {job_id} was cancelled"))

    def _on_cancel(self) -> None:
        """Called in the thread that has cancelled the job's context."""
        context = self._context
        if context is not None and (
            context._runtime.front_end.interrupts_coroutines or context.is_reclaimed
        ):
            call_soon(self._loop, partial(self.terminate, context.id))

    def _arm(self, task: asyncio.Task[None], context: CoroutineContext) -> None:
        if not context._runtime.front_end.interrupts_coroutines:
            if context._runtime.front_end.kills_jobs_without_lease:
                context.on_cancel = self._on_cancel
            if self._cause is not None:
                task.cancel(self._cause)
            return
        soft, hard = context.envelope.timeout, context.envelope.hard_timeout
        if soft is not None:
            self._cancel_after(soft, SoftTimeLimit(f"timeout of {soft:g} s is over"))
        if hard is not None and self._has_hard_limits:
            self._cancel_after(hard, HardTimeLimit(f"hard_timeout of {hard:g} s is over", hard))
        context.on_cancel = self._on_cancel
        if context.cancelled:  # cancelled before the callback was set
            self.terminate(context.id)
        elif self._cause is not None:
            task.cancel()

    def _cancel_after(self, seconds: float, cause: BaseException) -> None:
        left = max(0.0, self._since + seconds - self._loop.time())
        self._timers += (self._loop.call_later(left, self._cancel, cause),)

    def _cancel(self, cause: BaseException) -> None:
        if isinstance(self._cause, JobCancelled):
            return  # a revocation overrides other causes, and is delivered only once
        self._cause = cause
        if self._context is None or self.task is None:
            return
        if self._context._runtime.front_end.interrupts_coroutines:
            self.task.cancel()
        else:
            self.task.cancel(cause)


def call_soon(loop: asyncio.AbstractEventLoop, call: Callable[[], None]) -> None:
    """Schedule ``call`` in the event loop's thread. Does nothing if the loop is closed."""
    try:
        loop.call_soon_threadsafe(call)
    except RuntimeError:
        return
