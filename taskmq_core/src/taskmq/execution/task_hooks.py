"""Call a task's lifecycle hooks, plain or ``async def``, from a thread or on an event loop."""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine
from inspect import iscoroutine, iscoroutinefunction
from typing import TYPE_CHECKING, Any

from taskmq.context import CoroutineContext, TaskContext

from .frameworks import framework_of, run_to_completion

if TYPE_CHECKING:
    from taskmq.tasks import Task

__all__ = ["await_hook", "call_hook", "call_in_thread", "call_on_loop", "has_async_hooks"]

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
    try:
        context.call_with_variables(call_in_thread, function, context, value)
    except KeyboardInterrupt:
        raise
    except BaseException:  # a control signal or SystemExit has no meaning any more at this point
        logger.exception("%s of task %s failed (job %s)", hook, task.name, context.id)


async def await_hook(task: Task[..., Any], hook: str, context: TaskContext, value: Any) -> None:
    """`call_hook` on the event loop."""
    if hook not in task._taskmq_spec.hooks or _is_repeated(hook, context):
        return
    tokens = context._set_variables()
    try:
        if (coroutine := call_on_loop(getattr(task, hook), context, value)) is not None:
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
        coroutine = call_on_loop(hook, context, *values)
    else:
        coroutine = _coroutine_of(hook(context, *values), context)
    if coroutine is not None:
        run_to_completion(coroutine, context.app)


def call_on_loop(
    hook: Callable[..., object], context: TaskContext, *values: object
) -> Coroutine[Any, Any, None] | None:
    """Call a hook in the event loop's thread. Returns what remains to be awaited."""
    if iscoroutinefunction(hook):
        return _coroutine_of(hook(context, *values), context)
    with framework_of(context.app).around_plain_hook(context.app):
        return _coroutine_of(hook(context, *values), context)


def _coroutine_of(returned: object, context: TaskContext) -> Coroutine[Any, Any, None] | None:
    """A plain hook may return an ``asyncio.Task`` that it has started. That is not awaited."""
    return _within_framework(returned, context) if iscoroutine(returned) else None


async def _within_framework(coroutine: Coroutine[Any, Any, Any], context: TaskContext) -> None:
    async with framework_of(context.app).around_async_hook(context.app):
        await coroutine


def _is_repeated(hook: str, context: TaskContext) -> bool:
    """A converted app's middleware may have called ``after_return`` already."""
    if hook != "after_return":
        return False
    was_called, context.has_called_after_return = context.has_called_after_return, True
    return was_called
