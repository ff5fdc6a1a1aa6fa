"""Run a ``django.tasks`` task as a taskmq task, and send Django's signals."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from asgiref.sync import async_to_sync, sync_to_async
from django.core.exceptions import SynchronousOnlyOperation
from django.tasks import TaskContext as DjangoContext

from taskmq.errors import SoftTimeLimit
from taskmq.jobs.failures import describe
from taskmq.jobs.policy import TaskPolicy
from taskmq.tasks.context import TaskContext, current_task
from taskmq.tasks.task import FunctionTask, task_name
from taskmq.transport.to_thread import in_thread

from .job_scope import JobScope
from .task_calls import CallBuilder, normalized
from .task_results import (
    Request,
    mark_failed,
    mark_successful,
    previous_record,
    request_of,
    running_result,
)
from .task_signals import FINISHED, STARTED

__all__ = ["TaskAdapter"]


class TaskAdapter(FunctionTask[..., Any]):
    """The taskmq task for ``definition``, a Django task.

    The asyncio pool awaits an ``async def`` function; other pools start an event loop for it. A
    ``TaskResult`` is built only if the task, a receiver or the log needs it.
    """

    def __init__(self, definition: Any, policy: TaskPolicy) -> None:
        super().__init__(self._run, name=task_name(definition.func), policy=policy)
        self.calls = CallBuilder(self)
        self.define(definition)

    def define(self, definition: Any) -> None:
        """Set the Django task, also after its module was reloaded."""
        self.definition = definition
        self.is_awaitable = inspect.iscoroutinefunction(definition.func)
        self.__doc__ = definition.func.__doc__
        function = definition.func
        self._taskmq_change(
            described=partial(function, None) if definition.takes_context else function,
            on_loop=_AsyncForm(self) if self.is_awaitable else None,
        )

    def _run(self, /, *args: Any, **kwargs: Any) -> Any:
        context, result = current_task(), None
        request = request_of(context.headers, args, kwargs)
        if self.definition.takes_context or STARTED.is_observed():
            result = self._result(request, context)
            STARTED.send(result)
        call = self._bound(request, result)
        value = _returned(
            async_to_sync(_until_deadline)(call, context) if self.is_awaitable else call()
        )
        if result is not None or FINISHED.is_observed():
            result = result or self._result(request, context)
            mark_successful(result, value, context.clock.now())
            FINISHED.send(result)
        return request.with_value(value)

    def on_failure(self, ctx: TaskContext, error: BaseException) -> None:
        """Send ``task_finished`` after the last attempt, also after a timeout or a crash."""
        result = self._result(request_of(ctx.headers, *ctx.arguments), ctx)
        mark_failed(result, describe(error), ctx.clock.now())
        try:
            raise error
        except BaseException:  # Django's own receiver logs the exception that is being handled.
            FINISHED.send(result)

    def _bound(self, request: Request, result: Any) -> Callable[[], Any]:
        """The function with copies of the arguments: the result must keep the original ones."""
        first = [DjangoContext(task_result=result)] if self.definition.takes_context else []
        args, kwargs = normalized(request.args), normalized(request.kwargs)
        return partial(self.definition.func, *first, *args, **kwargs)

    def _result(self, request: Request, context: TaskContext) -> Any:
        return running_result(self.definition, request, context, previous_record(context))


def _returned(value: Any) -> Any:
    """The work is done, so a value that Django refuses is stored as a native task's would be."""
    try:
        return normalized(value)
    except (RecursionError, TypeError, ValueError):
        return value


class _AsyncForm:
    """The `LoopForm` of a task whose function is ``async def``."""

    def __init__(self, task: TaskAdapter) -> None:
        self._task = task

    def around_attempt(self) -> JobScope:
        """The receivers and the task's ``sync_to_async`` share a thread, also after a failure."""
        return JobScope(self._task.app)

    async def run(
        self, interruptible: Callable[[Awaitable[Any]], Awaitable[Any]], /, *args: Any, **kw: Any
    ) -> Any:
        """The timeout covers only the function, so that a slow receiver cannot fail the job."""
        context = current_task()
        request, result = request_of(context.headers, args, kw), None
        if self._task.definition.takes_context or STARTED.is_observed():
            result = await self._result(request, context)
            await STARTED.asend(result)
        value = await interruptible(self._task._bound(request, result)())
        try:
            value = _returned(value)
        except SynchronousOnlyOperation:  # a lazy value that runs a query
            value = await sync_to_async(_returned)(value)
        if result is not None or FINISHED.is_observed():
            result = result or await self._result(request, context)
            mark_successful(result, value, context.clock.now())
            await FINISHED.asend(result)
        return request.with_value(value)

    async def call_hook(self, context: TaskContext, hook: Callable[[], object]) -> None:
        # Only ``sync_to_async`` can carry the values of an asgiref ``Local`` to another thread.
        saved, context.variables = context.variables, None
        for variable, value in (saved or {}).items():
            variable.set(value)
        await sync_to_async(hook)()

    async def _result(self, request: Request, context: TaskContext) -> Any:
        record = await in_thread(previous_record, context) if context.deliveries > 1 else None
        return running_result(self._task.definition, request, context, record)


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
