"""Run a blocking call in a thread, for the async API."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, ParamSpec, TypeVar

from .active_job import retries_while

__all__ = ["in_thread", "submit_in_thread"]

P = ParamSpec("P")
R = TypeVar("R")


async def in_thread(function: Callable[P, R], *args: P.args, **kwargs: P.kwargs) -> R:
    """Await ``function`` in asyncio's default executor. Once the caller is cancelled, the thread
    stops waiting for a busy store."""
    import asyncio  # imported lazily: it costs four MiB, and sync programs do not need it

    is_awaited = True

    def run() -> R:
        with retries_while(lambda: is_awaited):
            return function(*args, **kwargs)

    try:
        return await asyncio.to_thread(run)
    finally:
        is_awaited = False


async def submit_in_thread(
    submit: Callable[..., R], /, *args: Any, connection: object | None = None, **kwargs: Any
) -> R:
    """Await ``submit(*args, connection=connection, **kwargs)``, run in a thread.

    After this returns or is cancelled, no more statements are sent on an async connection.
    """
    if connection is None:
        return await in_thread(submit, *args, **kwargs)
    from .async_bridge import BridgedConnection
    from .async_drivers import async_driver, is_async_connection

    if not is_async_connection(connection):
        return await in_thread(submit, *args, connection=connection, **kwargs)
    bridge = BridgedConnection(await async_driver(connection))
    return await bridge.serve(partial(submit, *args, connection=bridge, **kwargs))
