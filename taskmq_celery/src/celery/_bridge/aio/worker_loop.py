"""The event loop on which a worker process runs async tasks, and the resources open on it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from typing import TYPE_CHECKING

from kombu.utils.imports import symbol_by_name

from taskmq import ConfigError

from .loop_threads import LoopThreads

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["threads_of", "worker_lifespan"]

SHARED_THREADS = 16

_threads: dict[asyncio.AbstractEventLoop, tuple[LoopThreads, LoopThreads]] = {}


def threads_of(loop: asyncio.AbstractEventLoop) -> tuple[LoopThreads, LoopThreads]:
    """The threads that all runs share, and those for runs that need one of their own."""
    return _threads[loop]


@asynccontextmanager
async def worker_lifespan(app: Celery) -> AsyncIterator[None]:
    """Make the running loop the worker's, and keep ``taskmq_lifespan`` open on it."""
    loop = asyncio.get_running_loop()
    async with AsyncExitStack() as stack:
        if setting := app.conf.get("taskmq_lifespan"):
            manager = symbol_by_name(setting)(app)
            if not isinstance(manager, AbstractAsyncContextManager):
                raise ConfigError(
                    f"taskmq_lifespan must return an async context manager, got {manager!r}: "
                    "decorate the function with contextlib.asynccontextmanager"
                )
            await stack.enter_async_context(manager)
        _threads[loop] = LoopThreads(loop, SHARED_THREADS), LoopThreads(loop)
        app._worker_loop = loop
        try:
            yield
        finally:
            app._worker_loop = None
            for threads in _threads.pop(loop):
                threads.stop()
