"""Call a task that has injected parameters, and tear their values down after every outcome."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, AsyncExitStack, ExitStack, contextmanager
from typing import TYPE_CHECKING, Any

from taskmq.tasks.context import active_context

from .endings import raise_pending_signal

if TYPE_CHECKING:
    from taskmq.tasks.context import CoroutineContext
    from taskmq.tasks.injection import Injection

    from .attempts import Interrupter

__all__ = ["await_injected", "call_injected"]


def call_injected(
    injection: Injection, limit: AbstractContextManager[None], /, *args: Any, **kwargs: Any
) -> Any:
    """Set up the injected values and call the task, both within ``limit``; then tear down."""
    stack = ExitStack()
    try:
        with limit:
            result = injection.call(stack, args, kwargs)
        _raise_pending_signal()
    except BaseException as error:
        with _seen_by_teardown(error) as seen:
            stack.__exit__(*seen)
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
        _raise_pending_signal()
    except BaseException as error:
        cause = error
        if interrupter is not None:
            interrupter.release()
            cause = interrupter.root_cause(error)
        with _seen_by_teardown(cause) as seen:
            await stack.__aexit__(*seen)
        raise
    if interrupter is not None:
        interrupter.release()
    await stack.aclose()
    return result


def _raise_pending_signal() -> None:
    """An injected transaction must roll back as if the task had raised its signal. The signals of
    a batch belong to single jobs."""
    context = active_context.get()
    if context is not None and context.endings and not context.is_batch:
        raise_pending_signal(context)


@contextmanager
def _seen_by_teardown(error: BaseException) -> Iterator[tuple[Any, Any, Any]]:
    """The arguments of ``__exit__``. A suspension ends the dependencies as a success does."""
    context = active_context.get()
    journal = None if context is None else context.journal
    if journal is None or not journal.is_suspension(error):
        yield type(error), error, error.__traceback__
        return
    with journal.ending_as_success():
        yield None, None, None
