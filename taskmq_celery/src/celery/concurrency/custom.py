"""Pass tasks through the ``apply_async`` and ``on_apply`` of an application's pool class."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from typing import Any

from celery.utils.functional import noop
from celery.utils.log import get_logger
from taskmq_celery.execution.job_context import with_job_context

from . import solo, thread
from .base import BasePool

__all__ = ("pool_caller",)

logger = get_logger("celery.pool")

BYPASSED = (
    "Pool %s: tasks do not pass through its apply_async and on_apply. Derive it from the solo or "
    "threads pool, or move that code to the task_prerun and task_postrun signals."
)


def pool_caller(pool: BasePool) -> Callable[..., Any] | None:
    """The function that runs a tracer through this pool, or ``None`` to call it directly."""
    if not _intercepts_tasks(type(pool)):
        return None
    if isinstance(pool, (solo.TaskPool, thread.TaskPool)):
        return partial(_trace_in_pool, pool)
    logger.warning(BYPASSED, type(pool).__name__)  # other pools pickle or interrupt their calls
    return None


def _intercepts_tasks(pool: type[BasePool]) -> bool:
    """Whether an application's class overrides a method through which Celery runs tasks."""
    own = (each for each in pool.__mro__ if not each.__module__.startswith("celery.concurrency."))
    return any(vars(each).keys() & {"apply_async", "on_apply"} for each in own)


def _trace_in_pool(
    pool: BasePool,
    trace: Callable[..., Any],
    task_id: str,
    args: list[Any],
    kwargs: dict[str, Any],
    request: dict[str, Any],
) -> Any:
    """Call the tracer through the pool and return its result. Errors from either propagate."""
    results: list[Any] = []
    errors: SimpleQueue[BaseException | None] = SimpleQueue()

    @with_job_context
    def target(*_: Any) -> tuple[int, Any, float | None]:
        try:
            results.append(trace(task_id, args, kwargs, request))
        except BaseException as error:
            errors.put(error)
            raise
        returned, failure, runtime, text = results[-1]
        return (0, text, runtime) if failure is None else (1, returned, runtime)

    call = pool.apply_async(
        target,
        args=(request["task"], task_id, request, (args, kwargs, {}), None, None),
        accept_callback=noop,
        timeout_callback=noop,
        callback=lambda _: errors.put(None),
        error_callback=lambda _: errors.put(None),
        soft_timeout=request["soft_time_limit"],
        timeout=request["time_limit"],
        correlation_id=task_id,
    )
    if isinstance(call, thread.ApplyResult):
        call.wait()
        errors.put(None)  # in case the pool has dropped the callbacks
    if (error := errors.get()) is not None:
        raise error
    if not results:
        raise RuntimeError(f"{type(pool).__name__} did not run task {task_id}")
    return results[-1]
