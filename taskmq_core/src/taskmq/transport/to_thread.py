"""Run a blocking call in a thread, for the async API."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import ContextVar, copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar

from taskmq.base.threads.bounded_waits import long_wait
from taskmq.jobs.active_job import job_threads, retries_while

if TYPE_CHECKING:
    import asyncio
    from concurrent.futures import Executor, Future

__all__ = [
    "after_submit",
    "has_transaction_thread",
    "in_job_thread",
    "in_thread",
    "submit_in_thread",
    "transaction_thread_finders",
]

P = ParamSpec("P")
R = TypeVar("R")

after_submit: ContextVar[list[Callable[[], Awaitable[None]]] | None] = ContextVar(
    "taskmq_after_submit", default=None
)
"""During `submit_in_thread`: what its caller awaits afterwards, such as running eager jobs."""
transaction_thread_finders: list[Callable[[], Executor | None]] = []
"""Added by integrations. Each gives the thread in which the running coroutine may have a
transaction open, for a coroutine without job threads."""


async def in_thread(function: Callable[P, R], *args: P.args, **kwargs: P.kwargs) -> R:
    """Await one of taskmq's own blocking calls. Their threads are separate from the job threads
    and from the loop's default executor, so a slow store delays neither."""
    from taskmq.base.threads.store_threads import STORE_THREADS  # sync programs do not need it

    return await _await_call(STORE_THREADS.submit, partial(function, *args, **kwargs))


async def in_job_thread(function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
    """Await the application's blocking code in one of the job's own threads, or without those in
    the loop's default executor. A call that has started is not stopped by a cancellation."""
    import asyncio

    threads, call = job_threads.get(), partial(function, *args, **kwargs)
    if threads is None:
        return await _await_call(partial(asyncio.get_running_loop().run_in_executor, None), call)
    return await _await_call(threads.for_step().submit, call)


def has_transaction_thread() -> bool:
    """Whether `submit_in_thread` would use a thread that may have a transaction open."""
    return _transaction_thread() is not None


def _transaction_thread() -> Executor | None:
    if (threads := job_threads.get()) is not None:
        return threads.with_transaction()
    for find in transaction_thread_finders:
        if (thread := find()) is not None:
            return thread
    return None


async def _await_call(
    submit: Callable[[Callable[[], R]], Future[R] | asyncio.Future[R]], call: Callable[[], R]
) -> R:
    """Await ``call`` in the thread that ``submit`` gives it, with the caller's context variables.
    Once the caller is cancelled, the thread stops waiting for the store."""
    import asyncio  # imported lazily: it costs four MiB, and sync programs do not need it

    is_awaited = True

    def run() -> R:
        with retries_while(lambda: is_awaited):
            return call()

    try:
        with long_wait():  # this loop may itself run in a store thread
            return await asyncio.wrap_future(submit(partial(copy_context().run, run)))
    finally:
        is_awaited = False


async def submit_in_thread(
    submit: Callable[..., R], /, *args: Any, connection: object | None = None, **kwargs: Any
) -> R:
    """Await ``submit(*args, connection=connection, **kwargs)``, run in a thread.

    If the caller has a transaction open in another thread, the submit runs there and follows it.
    After this returns or is cancelled, no more statements are sent on an async connection.
    """
    steps: list[Callable[[], Awaitable[None]]] = []
    token = after_submit.set(steps)
    try:
        result = await _submit(partial(submit, *args, **kwargs), connection)
    finally:
        after_submit.reset(token)
    for step in steps:
        await step()
    return result


def _submit_to(thread: Executor, call: Callable[[], R]) -> Future[R]:
    from taskmq.base.threads.store_threads import STORE_THREADS

    try:
        return thread.submit(call)
    except RuntimeError:  # a background task has outlived its caller, and so its transaction
        return STORE_THREADS.submit(call)


async def _submit(submit: Callable[..., R], connection: object | None) -> R:
    if connection is None:
        if (thread := _transaction_thread()) is not None:
            return await _await_call(partial(_submit_to, thread), submit)
        return await in_thread(submit)
    from taskmq.base.drivers.async_bridge import BridgedConnection
    from taskmq.base.drivers.async_drivers import async_driver, is_async_connection

    if not is_async_connection(connection):
        return await in_thread(submit, connection=connection)
    bridge = BridgedConnection(await async_driver(connection))
    return await bridge.serve(partial(submit, connection=bridge))
