"""Run a ``django.tasks`` task as a taskmq task, and send Django's signals."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from asgiref.sync import async_to_sync
from django.tasks import TaskContext as DjangoContext
from django.tasks.signals import task_finished, task_started
from django.utils.json import normalize_json

from taskmq.context import TaskContext, current_task
from taskmq.errors import SoftTimeLimit
from taskmq.model.failures import describe
from taskmq.model.policy import TaskPolicy
from taskmq.tasks import FunctionTask, task_name

from .task_results import mark_failed, mark_successful, running_result

__all__ = ["TaskAdapter"]


class TaskAdapter(FunctionTask[..., Any]):
    """The taskmq task for ``definition``, a Django task. A signal's receiver cannot fail a job.

    It is a sync task even if the function is ``async def``, so that every pool can run it.
    """

    def __init__(self, definition: Any, policy: TaskPolicy) -> None:
        self.definition = definition
        super().__init__(self._run, name=task_name(definition.func), policy=policy)
        self.__doc__ = definition.func.__doc__

    def _run(self, /, *args: Any, **kwargs: Any) -> Any:
        context, function = current_task(), self.definition.func
        request, result = running_result(self.definition, context, args, kwargs)
        _send(task_started, result)
        first = [DjangoContext(task_result=result)] if self.definition.takes_context else []
        # Copies: the task may change its arguments, and the result must keep the original ones.
        call = partial(function, *first, *normalize_json(args), **normalize_json(kwargs))
        is_async = inspect.iscoroutinefunction(function)
        value = normalize_json(
            async_to_sync(_until_deadline)(call, context) if is_async else call()
        )
        mark_successful(result, value, context.clock.now())
        _send(task_finished, result)
        return request.with_value(value)

    def on_failure(self, ctx: TaskContext, error: BaseException) -> None:
        """Send ``task_finished`` after the last attempt, also after a timeout or a crash."""
        _, result = running_result(self.definition, ctx, *ctx.arguments)
        mark_failed(result, describe(error), ctx.clock.now())
        try:
            raise error
        except BaseException:  # Django's own receiver logs the exception that is being handled.
            _send(task_finished, result)


async def _until_deadline(call: Callable[[], Awaitable[Any]], context: TaskContext) -> Any:
    """Await the task, and cancel it at the job's timeout."""
    running = asyncio.ensure_future(call())
    try:
        return await asyncio.wait_for(running, context.remaining())
    except asyncio.TimeoutError:
        if not running.cancelled():  # the task's own error
            raise
        limit = context.envelope.timeout
        raise SoftTimeLimit(f"job {context.id} exceeded its timeout of {limit:g} s") from None


def _send(signal: Any, result: Any) -> None:
    signal.send_robust(type(result.task.get_backend()), task_result=result)
