"""How plain and async code of the application call each other."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, TypeVar

from taskmq.hooks import WorkerHook
from taskmq.transport.to_thread import in_thread

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

    from taskmq.client.runtime import Runtime

__all__ = [
    "DEFAULT",
    "Framework",
    "caller_loop",
    "framework_of",
    "run_to_completion",
    "worker_loops",
]

T = TypeVar("T")

caller_loop: ContextVar[AbstractEventLoop | None] = ContextVar("taskmq_caller_loop", default=None)
"""The event loop of the coroutine that awaits this plain code, such as an async test."""
worker_loops: list[tuple[Runtime, Callable[[], AbstractEventLoop]]] = []
"""For each worker in this process: the loop of its pool and its lifespans, started on demand."""


class Framework(WorkerHook):
    """The defaults suit code that does not care about its thread. An integration whose connections
    belong to threads, as Django's do, adds a subclass to the app's hooks."""

    def run(self, coroutine: Coroutine[Any, Any, T], loop: AbstractEventLoop | None) -> T:
        """Block until a coroutine has ended, on ``loop`` if possible, or else on a new one."""
        from taskmq.base.threads.event_loops import run_coroutine  # asyncio costs four MiB

        return run_coroutine(coroutine, loop)

    def around_plain_hook(self, runtime: Runtime) -> AbstractContextManager[object]:
        """Encloses a plain hook that is called on an event loop."""
        return nullcontext()

    def awaiting_connections(self) -> AbstractAsyncContextManager[object]:
        """Encloses `around_plain_hook`, once no other thread uses the hook's connections."""
        return nullcontext()

    def around_async_hook(self, runtime: Runtime) -> AbstractAsyncContextManager[object]:
        """Encloses an ``async def`` hook."""
        return nullcontext()

    async def call(self, function: Callable[[], T]) -> T:
        """Await plain code in the thread that has the calling coroutine's connections."""
        import asyncio

        token = caller_loop.set(asyncio.get_running_loop())
        try:
            return await in_thread(function)
        finally:
            caller_loop.reset(token)

    async def share_connections(self) -> None:
        """For tests: jobs that inherit the caller's context variables use its connections."""


DEFAULT = Framework()


def framework_of(runtime: Runtime) -> Framework:
    return next((hook for hook in runtime.hooks if isinstance(hook, Framework)), DEFAULT)


def run_to_completion(coroutine: Coroutine[Any, Any, T], runtime: Runtime) -> T:
    """Run a coroutine from plain code. Clients and connections belong to one loop, so it uses that
    of the web application, the caller or the worker. Without those it gets a new one."""
    loop = runtime.host_loop or caller_loop.get()
    if loop is None and not runtime.is_eager:
        loop = next((find() for each, find in worker_loops[::-1] if each is runtime), None)
    return framework_of(runtime).run(coroutine, loop)
