"""The event loop on which a worker process runs async tasks, and the resources open on it."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import AsyncIterator, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
)
from typing import TYPE_CHECKING

from kombu.utils.imports import symbol_by_name

from taskmq import Config, ConfigError

from .loop_threads import LoopThreads
from .watchdog import warning_of_blocks

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["threads_of", "worker_lifespan"]

SHARED_THREADS = 16
DEFAULT_GC_THRESHOLDS = (700, 2000)
OBJECTS_PER_TASK, MAX_GC_THRESHOLD = 50, 100_000

_threads: dict[asyncio.AbstractEventLoop, tuple[LoopThreads, LoopThreads]] = {}


def threads_of(loop: asyncio.AbstractEventLoop) -> tuple[LoopThreads, LoopThreads]:
    """The threads that all runs share, and those for runs that need one of their own."""
    return _threads[loop]


@contextmanager
def _fewer_collections(slots: int) -> Iterator[None]:
    """Scale the garbage collector's threshold with the slots, unless the application has set it.

    With the default, the objects of waiting tasks reach the oldest generation and trigger full
    collections, which take a third of the CPU time at 1,000 slots.
    """
    before = gc.get_threshold()
    if before[0] in DEFAULT_GC_THRESHOLDS:
        gc.set_threshold(max(before[0], min(OBJECTS_PER_TASK * slots, MAX_GC_THRESHOLD)))
    try:
        yield
    finally:
        gc.set_threshold(*before)


@asynccontextmanager
async def worker_lifespan(app: Celery, config: Config) -> AsyncIterator[None]:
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
        if config.pool == "asyncio":
            stack.enter_context(_fewer_collections(config.concurrency))
            stack.enter_context(warning_of_blocks(loop))
        _threads[loop] = LoopThreads(loop, SHARED_THREADS), LoopThreads(loop)
        app._worker_loop = loop
        try:
            yield
        finally:
            app._worker_loop = None
            for threads in _threads.pop(loop):
                threads.stop()
