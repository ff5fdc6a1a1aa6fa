"""How plain and async code of the application call each other."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, TypeVar

from taskmq.hooks import WorkerHook
from taskmq.support.to_thread import in_thread

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

    from taskmq.app import App

__all__ = ["Framework", "framework_of", "pool_loop", "run_to_completion"]

T = TypeVar("T")

pool_loop: ContextVar[AbstractEventLoop | None] = ContextVar("taskmq_pool_loop", default=None)
"""The event loop of the asyncio pool, in a plain job that the pool runs in a thread."""


class Framework(WorkerHook):
    """The defaults suit code that does not care about its thread. An integration whose connections
    belong to threads, as Django's do, adds a subclass to the app's hooks."""

    def run(self, coroutine: Coroutine[Any, Any, T], loop: AbstractEventLoop | None) -> T:
        """Block until a coroutine has ended, on ``loop`` if possible, or else on a new one."""
        from taskmq.support.event_loops import run_coroutine  # asyncio costs four MiB

        return run_coroutine(coroutine, loop)

    def around_plain_hook(self, app: App) -> AbstractContextManager[object]:
        """Encloses a plain hook that is called on an event loop."""
        return nullcontext()

    def around_async_hook(self, app: App) -> AbstractAsyncContextManager[object]:
        """Encloses an ``async def`` hook."""
        return nullcontext()

    async def call(self, function: Callable[[], T]) -> T:
        """Await plain code in the thread that has the calling coroutine's connections."""
        return await in_thread(function)

    async def share_connections(self) -> None:
        """For tests: jobs that inherit the caller's context variables use its connections."""


DEFAULT = Framework()


def framework_of(app: App) -> Framework:
    return next((hook for hook in app.hooks if isinstance(hook, Framework)), DEFAULT)


def run_to_completion(coroutine: Coroutine[Any, Any, T], app: App) -> T:
    """Run a coroutine from plain code: on the loop of the pool or the web application, so that it
    can share their connections, or else on a new one."""
    return framework_of(app).run(coroutine, pool_loop.get() or app.host_loop)
