"""The two ways to call an attempt's body, hooks and blocking steps: in a thread or on a loop.

The executor's one run path is a coroutine. With `ThreadCaller` it never suspends, so it needs no
event loop; see `run_now`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any, ClassVar, Protocol, TypeVar, cast

import msgspec

from taskmq.tasks.context import CoroutineContext, TaskContext
from taskmq.tasks.middleware import MiddlewareChain, Run
from taskmq.tasks.spec import TaskSpec
from taskmq.transport.to_thread import in_thread

from .attempts import Interrupter, Started
from .frameworks import run_to_completion
from .injected_calls import await_injected, call_injected
from .task_hooks import await_hook, call_hook, call_in_thread, start_on_loop

__all__ = ["Caller", "LoopCaller", "ThreadCaller", "run_now"]

T = TypeVar("T")
Interrupt = Callable[[float], AbstractContextManager[None]]


class Caller(Protocol):
    context_class: ClassVar[type[TaskContext]]
    awaits: ClassVar[bool]
    """Whether every body returns something for `await_result`. Otherwise only an async one does."""

    def body(self, spec: TaskSpec, context: TaskContext) -> Callable[..., Any]:
        """The task's body, with its injected values and its timeout."""

    def call_with_middleware(
        self, chain: MiddlewareChain, run: Run, context: TaskContext, *, is_batch: bool = False
    ) -> Any:
        """Call `body` inside the middleware, which its timeout does not interrupt."""

    def await_result(
        self, returned: Any, context: TaskContext, *, is_task_body: bool = False
    ) -> Awaitable[Any]:
        """Await a coroutine from `body` or `call_with_middleware`. With ``is_task_body``, no
        injection or middleware is around it, so a timeout or revocation may cancel all of it."""

    def root_cause(self, error: BaseException) -> BaseException:
        """See `Interrupter.root_cause`."""

    async def before_start(self, job: Started) -> None: ...

    async def hook(self, job: Started, name: str, value: object) -> None:
        """Call a hook that follows the body. Its errors are logged."""

    async def call_blocking(self, function: Callable[..., T], *args: Any) -> T:
        """Call one of the engine's own functions, which may wait for a server."""


def run_now(coroutine: Coroutine[Any, Any, T]) -> T:
    """The value of a coroutine that awaits only a `ThreadCaller`."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        value: T = end.value
        return value
    raise RuntimeError("a job that runs in a thread has tried to suspend")


class ThreadCaller:
    """Does everything in the calling thread. ``interrupt`` raises an exception in a plain body
    after so many seconds."""

    context_class: ClassVar[type[TaskContext]] = TaskContext
    awaits: ClassVar[bool] = False

    def __init__(self, interrupt: Interrupt | None) -> None:
        self._interrupt = interrupt

    def body(self, spec: TaskSpec, context: TaskContext) -> Callable[..., Any]:
        if spec.is_async:
            return _async_body(spec, context)
        timeout, interrupt = context.envelope.timeout, self._interrupt
        limit = None if timeout is None or interrupt is None else interrupt(timeout)
        if spec.injection is not None:
            return partial(call_injected, spec.injection, limit or nullcontext())
        return spec.body if limit is None else partial(call_within, limit, spec.body)

    def call_with_middleware(
        self, chain: MiddlewareChain, run: Run, context: TaskContext, *, is_batch: bool = False
    ) -> Any:
        spec = run.task._taskmq_spec
        if spec.is_async:
            return (chain.around_async if is_batch else chain.arun)(run, self.body(spec, context))
        return (chain.around if is_batch else chain.run)(run, self.body(spec, context))

    async def await_result(
        self, returned: Any, context: TaskContext, *, is_task_body: bool = False
    ) -> Any:
        return run_to_completion(returned, context._runtime)

    def root_cause(self, error: BaseException) -> BaseException:
        return error

    async def before_start(self, job: Started) -> None:
        call_in_thread(job.attempt.task.before_start, job.context)

    async def hook(self, job: Started, name: str, value: object) -> None:
        call_hook(job.attempt.task, name, job.context, value)

    async def call_blocking(self, function: Callable[..., T], *args: Any) -> T:
        return function(*args)


def _async_body(spec: TaskSpec, context: TaskContext) -> Callable[..., Any]:
    """The body of an ``async def`` task that no pool cancels, as in eager mode."""
    timeout = context.envelope.timeout
    if timeout is None or not context._runtime.front_end.interrupts_coroutines:
        return partial(await_injected, spec.injection, None, None) if spec.injection else spec.body
    from .async_timeouts import await_within_timeout  # loads asyncio

    return partial(await_within_timeout, spec, cast("CoroutineContext", context), timeout)


def call_within(
    limit: AbstractContextManager[None], body: Callable[..., T], /, *args: Any, **kwargs: Any
) -> T:
    with limit:
        return body(*args, **kwargs)


class LoopCaller(msgspec.Struct):
    """Awaits one attempt on the running event loop. ``interrupter`` can cancel its body."""

    interrupter: Interrupter | None

    context_class: ClassVar[type[TaskContext]] = CoroutineContext
    awaits: ClassVar[bool] = True

    def body(self, spec: TaskSpec, context: TaskContext) -> Callable[..., Any]:
        if spec.on_loop is not None:
            return partial(
                spec.on_loop.run, partial(self.await_result, context=context, is_task_body=True)
            )
        if self.interrupter is None:
            return _async_body(spec, context)
        if spec.injection is not None:
            own = cast("CoroutineContext", context)
            return partial(await_injected, spec.injection, own, self.interrupter)
        return spec.body

    def call_with_middleware(
        self, chain: MiddlewareChain, run: Run, context: TaskContext, *, is_batch: bool = False
    ) -> Any:
        spec = run.task._taskmq_spec
        body = self.body(spec, context)

        def call(*args: Any, **kwargs: Any) -> Awaitable[Any]:
            return self.await_result(body(*args, **kwargs), context, is_task_body=True)

        return (chain.around_async if is_batch else chain.arun)(
            run, call if spec.is_awaited_directly else body
        )

    def await_result(
        self, returned: Any, context: TaskContext, *, is_task_body: bool = False
    ) -> Awaitable[Any]:
        # A wrapper around the body arms the interrupter itself, only while the body runs.
        if is_task_body and self.interrupter is not None and isinstance(context, CoroutineContext):
            return _interruptible(self.interrupter, context, returned)
        awaitable: Awaitable[Any] = returned
        return awaitable

    def root_cause(self, error: BaseException) -> BaseException:
        return error if self.interrupter is None else self.interrupter.root_cause(error)

    async def before_start(self, job: Started) -> None:
        coroutine = await start_on_loop(job.attempt.task.before_start, job.context)
        if coroutine is not None:
            await self.await_result(coroutine, job.context, is_task_body=True)

    async def hook(self, job: Started, name: str, value: object) -> None:
        task, context, form = job.attempt.task, job.context, job.spec.on_loop
        if form is None:
            await await_hook(task, name, context, value)
        elif name in job.spec.hooks:
            await form.call_hook(context, partial(call_hook, task, name, context, value))

    async def call_blocking(self, function: Callable[..., T], *args: Any) -> T:
        return await in_thread(function, *args)


async def _interruptible(
    interrupter: Interrupter, context: CoroutineContext, body: Awaitable[T]
) -> T:
    interrupter.hold(context)
    try:
        return await body
    finally:
        interrupter.release()
