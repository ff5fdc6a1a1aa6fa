"""The engine's side of an ``async def`` Celery task in the asyncio pool."""

from __future__ import annotations

import asyncio
import inspect
import re
from collections.abc import Callable
from contextlib import suppress
from functools import partial, wraps
from typing import TYPE_CHECKING, Any

from celery._bridge.execution.coroutines import Steps, current_run, run_body, run_steps
from celery._bridge.execution.jobs import CeleryJob
from celery._bridge.execution.run_job import new_tracer
from celery.app import trace
from taskmq import JobState, Task, TaskContext, current_task, errors
from taskmq.frontend.running import Killed

from .loop_policy import LoopPolicy
from .task_run import TaskRun
from .worker_loop import threads_of

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["AsyncCeleryJob"]

BLOCKING_RUN = "_waits_for_body"
LOOP_NAMES = re.compile("asyncio|anyio|loop|coro|run_async|run_sync|run_until_complete")


class AsyncCeleryJob(CeleryJob):
    """Awaits a `TaskRun`. Reports that write to the backend are made in the run's threads."""

    # The engine must see no hooks, or it would call them a second time, outside those threads.
    on_failure = Task.on_failure
    on_lost = Task.on_lost
    after_return = Task.after_return

    def __init__(self, app: Celery, name: str) -> None:
        super().__init__(app, name)
        self._checked: tuple[Any, bool] = None, False
        self._policy: LoopPolicy | None = None

    async def run(self, /, *args: Any, **kwargs: Any) -> Any:
        ctx = current_task()
        shared, dedicated = threads_of(asyncio.get_running_loop())
        task = self._celery_app._tasks[self.name]
        if self._policy is not None and not self._policy.applies_to(task):
            self._policy = None
        run = TaskRun(ctx, shared, self._policy)
        if self._needs_thread(task):
            steps = self._reporting_steps(ctx, args, kwargs, is_suspendable=False)
            run.start_blocking(partial(run_steps, self._celery_app, steps), dedicated)
        else:
            run.start(self._reporting_steps(ctx, args, kwargs, is_suspendable=True))
        return await run.result()

    def _reporting_steps(
        self, ctx: TaskContext, args: Any, kwargs: dict[str, Any], *, is_suspendable: bool
    ) -> Steps:
        if is_suspendable and self._policy is None:  # without one, this is a thread
            task = self._celery_app._tasks[self.name]
            with suppress(Exception):  # the tracer reports a backend that cannot be created
                self._policy = LoopPolicy((task.__trace__ or new_tracer(task, ctx.worker)).__self__)
        try:
            return (yield from self.steps(ctx, args, kwargs, is_suspendable=is_suspendable))
        except (Killed, errors.JobCancelled) as error:
            cause = error.cause if isinstance(error, Killed) else error
            if isinstance(cause, errors.HardTimeLimit):
                super().on_failure(ctx, cause)
            elif isinstance(cause, errors.JobCancelled) and not ctx.is_reclaimed:
                super().after_return(ctx, JobState.REVOKED)
            raise

    def _needs_thread(self, task: Any) -> bool:
        """Whether synchronous code wraps the body, and so must wait for it in a thread: a
        ``__call__``, a decorator, or a library that has patched the tracer."""
        if self._checked[0] is not task:
            has_call = trace.task_has_custom(task, "__call__")
            is_direct = inspect.iscoroutinefunction(task.__call__ if has_call else task.run)
            self._checked = task, trace.is_patched(task) or not is_direct
            is_wrapped = self._checked[1] and not (has_call and (is_direct or _uses_a_loop(task)))
            if is_wrapped and not hasattr(task.run, BLOCKING_RUN):
                task.run = _waiting_for_body(self._celery_app, task.run)
        return self._checked[1]


def _uses_a_loop(task: Any) -> bool:
    """Whether a ``__call__`` of the task appears to run the body's coroutine itself, as programs
    written for Celery do. It must then get the coroutine, as in other pools."""
    calls = (inspect.unwrap(vars(each).get("__call__", len)) for each in task.__class__.__mro__)
    codes = (call.__code__ for call in calls if inspect.isfunction(call))
    return any(LOOP_NAMES.search(name) for code in codes for name in code.co_names)


def _waiting_for_body(app: Celery, run: Callable[..., Any]) -> Callable[..., Any]:
    """Make ``run`` return the body's result instead of its coroutine when the pool calls it, so
    that the ``with`` and ``except`` blocks of its wrappers apply to the body."""

    @wraps(run)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        returned, pool_run = run(*args, **kwargs), current_run.get()
        if pool_run is None or not pool_run.holds_this_thread():
            return returned
        return run_body(app, returned) if inspect.iscoroutine(returned) else returned

    vars(wrapper)[BLOCKING_RUN] = True
    return wrapper
