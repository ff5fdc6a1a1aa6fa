"""Call a task's lifecycle hooks, plain or ``async def``, from a thread or on an event loop."""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine
from contextvars import Context, ContextVar, copy_context
from functools import partial
from inspect import iscoroutine, iscoroutinefunction
from typing import TYPE_CHECKING, Any

from taskmq.tasks.context import CoroutineContext, TaskContext

from .frameworks import framework_of, run_to_completion

if TYPE_CHECKING:
    from taskmq.tasks.task import Task

__all__ = [
    "await_hook",
    "call_handling",
    "call_hook",
    "call_in_thread",
    "has_async_hooks",
    "start_on_loop",
]

logger = logging.getLogger("taskmq.executor")


def has_async_hooks(task: Task[..., Any]) -> bool:
    return any(iscoroutinefunction(getattr(task, hook)) for hook in task._taskmq_spec.hooks)


def call_hook(task: Task[..., Any], hook: str, context: TaskContext, value: Any) -> None:
    """Call a hook that follows the body, or add it to the context's ``delayed_hooks``. Its errors
    are logged."""
    if hook not in task._taskmq_spec.hooks:
        return
    if context.delayed_hooks is not None:
        context.delayed_hooks.append((hook, value))
        return
    function = getattr(task, hook)
    if isinstance(context, CoroutineContext) and iscoroutinefunction(function):
        return  # Middleware has called `after_return` early. The executor awaits it afterwards.
    if _is_repeated(hook, context):
        return
    call = partial(context.call_with_variables, call_in_thread, function, context, value)
    try:
        call_handling(value if hook == "on_failure" else None, call)
    except KeyboardInterrupt:
        raise
    except BaseException:  # a control signal or SystemExit has no meaning any more at this point
        logger.exception("%s of task %s failed (job %s)", hook, task.name, context.id)


def call_handling(error: BaseException | None, function: Callable[[], object]) -> None:
    """Call a function while ``sys.exc_info()`` shows ``error``, for ``logger.exception``."""
    if error is None:
        function()
        return
    traceback, context = error.__traceback__, error.__context__
    try:
        raise error
    except BaseException:
        error.__traceback__, error.__context__ = traceback, context
        function()


async def await_hook(task: Task[..., Any], hook: str, context: TaskContext, value: Any) -> None:
    """`call_hook` on the event loop."""
    if hook not in task._taskmq_spec.hooks or _is_repeated(hook, context):
        return
    tokens = context._set_variables()
    try:
        if (coroutine := await start_on_loop(getattr(task, hook), context, value)) is not None:
            await coroutine
    except KeyboardInterrupt:
        raise
    except BaseException:
        logger.exception("%s of task %s failed (job %s)", hook, task.name, context.id)
    finally:
        for token in tokens:
            token.var.reset(token)


def call_in_thread(hook: Callable[..., object], context: TaskContext, *values: object) -> None:
    """Call a hook, and block until its coroutine, if it has one, has ended."""
    if isinstance(context, CoroutineContext):
        with framework_of(context._runtime).around_plain_hook(context._runtime):
            returned = hook(context, *values)
    else:
        returned = hook(context, *values)
    if iscoroutine(returned):  # not an asyncio.Task that a plain hook has started
        changes = run_to_completion(_for_thread(returned, context), context._runtime)
        if not context.has_ended:  # The body gets what `before_start` has set.
            for variable, value in changes:
                variable.set(value)


async def start_on_loop(
    hook: Callable[..., object], context: TaskContext, *values: object
) -> Coroutine[Any, Any, None] | None:
    """Call a hook in the event loop's thread. Returns what remains to be awaited."""
    framework = framework_of(context._runtime)
    if iscoroutinefunction(hook):
        return _within_framework(hook(context, *values), context)
    async with framework.awaiting_connections():
        with framework.around_plain_hook(context._runtime):
            returned = hook(context, *values)
    return _within_framework(returned, context) if iscoroutine(returned) else None


async def _within_framework(coroutine: Coroutine[Any, Any, Any], context: TaskContext) -> None:
    async with framework_of(context._runtime).around_async_hook(context._runtime):
        await coroutine


async def _for_thread(
    coroutine: Coroutine[Any, Any, Any], context: TaskContext
) -> list[tuple[ContextVar[Any], object]]:
    """Await a hook for a job in another thread, and return the variables that it has set. All hooks
    of the job have one ``Context``, so that one can reset the token of another."""
    from taskmq.base.threads.event_loops import in_context  # loads asyncio

    if context._hook_variables is None:
        context._hook_variables = Context()
    own = context._hook_variables
    async with framework_of(context._runtime).around_async_hook(context._runtime):
        for variable, value in copy_context().items():
            own.run(variable.set, value)
        before = own.copy()
        await in_context(own, coroutine)
    return [(key, value) for key, value in own.items() if before.get(key, before) is not value]


def _is_repeated(hook: str, context: TaskContext) -> bool:
    """A converted app's middleware may have called ``after_return`` already."""
    if hook != "after_return":
        return False
    was_called, context.has_called_after_return = context.has_called_after_return, True
    return was_called
