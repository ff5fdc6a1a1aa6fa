"""Let hooks, eager jobs and tests use the ORM from either side of an event loop. See ADR 65."""

from __future__ import annotations

import asyncio
import os
import threading
from asyncio import AbstractEventLoop
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Sequence
from concurrent.futures import Executor, Future
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, nullcontext
from contextvars import ContextVar
from typing import Any, TypeVar

from asgiref.sync import AsyncToSync, async_to_sync, sync_to_async
from django.db import connections
from django.utils import asyncio as async_checks

from taskmq.app import App
from taskmq.base.drivers.django_private import replace_loop_check
from taskmq.base.first_use import once
from taskmq.base.threads.event_loops import captured, running_loop
from taskmq.client.runtime import Runtime
from taskmq.execution.frameworks import Framework
from taskmq.transactions.django_connections import used_connections

from .job_scope import JobScope, borrowed, borrowed_for

__all__ = ["DjangoFramework", "async_scope"]

T = TypeVar("T")

_callers_connections: ContextVar[Sequence[Any]] = ContextVar("taskmq_connections", default=())
"""Those of the thread that waits for this coroutine, such as a test's."""


class _ThisThread(threading.local):
    is_in_hook = False


_thread = _ThisThread()


def async_scope(app: App) -> AbstractAsyncContextManager[None]:
    """The threads for the ORM calls of a job or a hook. An eager job uses its caller's."""
    has_own = not app._runtime.is_eager or borrowed().waiting_caller() is not None
    return JobScope(app) if has_own else nullcontext()


class DjangoFramework(Framework):
    def run(self, coroutine: Coroutine[Any, Any, T], loop: AbstractEventLoop | None) -> T:
        """The calling thread makes the coroutine's ORM calls, so they see its transaction. Inside
        ``sync_to_async`` it must, since they are sent to it."""
        has_transaction = any(each.in_atomic_block for each in used_connections())
        needs_this_thread = has_transaction or bool(_callers_connections.get())
        if running_loop() is not None:  # an async test, whose own thread waits beside its loop
            return super().run(_with_caller(coroutine, borrowed().waiting_caller()), loop)
        if loop is not None and not needs_this_thread:
            return super().run(coroutine, loop)
        token = _callers_connections.set(connections.all())
        try:
            outcome: Callable[[], T] = async_to_sync(captured)(coroutine)
        finally:
            _callers_connections.reset(token)
        return outcome()

    def around_async_hook(self, runtime: Runtime) -> AbstractAsyncContextManager[None]:
        return async_scope(runtime.app)

    def awaiting_connections(self) -> AbstractAsyncContextManager[None]:
        return _idle_caller() if _callers_connections.get() else nullcontext()

    @contextmanager
    def around_plain_hook(self, runtime: Runtime) -> Iterator[None]:
        """The hook stays in the loop's thread, because it may use the loop. Like any of its other
        calls, a query blocks the loop."""
        is_allowed = _thread.is_in_hook or os.environ.get("DJANGO_ALLOW_ASYNC_UNSAFE")
        if is_allowed or running_loop() is None:
            yield
            return
        _allow_orm_in_hooks()
        _thread.is_in_hook = True
        try:
            callers = _callers_connections.get()
            with _shared(callers) if callers else _borrowed(runtime.app):
                yield
        finally:
            _thread.is_in_hook = False

    async def call(self, function: Callable[[], T]) -> T:
        def marked() -> T:
            token = _callers_connections.set(connections.all())
            try:
                return function()
            finally:
                _callers_connections.reset(token)

        result: T = await sync_to_async(marked)()
        return result

    async def share_connections(self) -> None:
        _callers_connections.set(await self.call(connections.all))


async def _with_caller(coroutine: Coroutine[Any, Any, T], caller: Executor | None) -> T:
    """asgiref does not let another thread inherit the executor of ``sync_to_async``."""
    if caller is not None:
        AsyncToSync.executors.current = caller
    return await coroutine


@asynccontextmanager
async def _idle_caller() -> AsyncIterator[None]:
    """Occupy the caller's thread, where another job could be inside a transaction."""
    is_idle: Future[None] = Future()
    is_over = threading.Event()

    def wait() -> None:
        if is_idle.set_running_or_notify_cancel():
            is_idle.set_result(None)
            is_over.wait()

    waiting = asyncio.ensure_future(sync_to_async(wait)())
    try:
        idle = asyncio.wrap_future(is_idle)
        await asyncio.wait([waiting, idle], return_when=asyncio.FIRST_COMPLETED)
        yield
    finally:
        is_over.set()
    await waiting


@once
def _allow_orm_in_hooks() -> None:
    def except_in_hooks(find_loop: Callable[[], object]) -> Callable[[], object]:
        def find() -> object:
            if _thread.is_in_hook:
                raise RuntimeError("no running event loop")
            return find_loop()

        return find

    replace_loop_check(async_checks, except_in_hooks)


@contextmanager
def _shared(callers: Sequence[Any]) -> Iterator[None]:
    with _set_aside():
        for connection in callers:
            connection.inc_thread_sharing()
            connections[connection.alias] = connection
        try:
            yield
        finally:
            for connection in callers:
                connection.dec_thread_sharing()


@contextmanager
def _borrowed(app: App) -> Iterator[None]:
    resources = borrowed_for(app)
    with _set_aside():
        resources.start()
        try:
            yield
        finally:
            resources.close()


@contextmanager
def _set_aside() -> Iterator[None]:
    """Hide the connection objects that the job has created on the loop. They are never open."""
    before = used_connections()
    for connection in before:
        del connections[connection.alias]
    try:
        yield
    finally:
        for connection in used_connections():
            del connections[connection.alias]
        for connection in before:
            connections[connection.alias] = connection
