"""Call a task that has injected parameters, and tear their values down after every outcome."""

from __future__ import annotations

from contextlib import AbstractContextManager, AsyncExitStack, ExitStack
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from taskmq.context import CoroutineContext
    from taskmq.injection import Injection

    from .executor import Interrupter

__all__ = ["await_injected", "call_injected"]


def call_injected(
    injection: Injection, limit: AbstractContextManager[None], /, *args: Any, **kwargs: Any
) -> Any:
    """Set up the injected values and call the task, both within ``limit``; then tear down."""
    stack = ExitStack()
    try:
        with limit:
            result = injection.call(stack, args, kwargs)
    except BaseException as error:
        stack.__exit__(type(error), error, error.__traceback__)
        raise
    stack.close()
    return result


async def await_injected(
    injection: Injection,
    context: CoroutineContext | None,
    interrupter: Interrupter | None,
    /,
    *args: Any,
    **kwargs: Any,
) -> Any:
    """`call_injected` for a coroutine. Teardown is not cancelled, and it sees the cause of a
    cancellation, such as `SoftTimeLimit`, so that ``except Exception`` can roll back."""
    stack = AsyncExitStack()
    if interrupter is not None and context is not None:
        interrupter.hold(context)
    try:
        result = await injection.acall(stack, args, kwargs)
    except BaseException as error:
        cause = error
        if interrupter is not None:
            interrupter.release()
            cause = interrupter.explain(error)
        await stack.__aexit__(type(cause), cause, cause.__traceback__)
        raise
    if interrupter is not None:
        interrupter.release()
    await stack.aclose()
    return result
