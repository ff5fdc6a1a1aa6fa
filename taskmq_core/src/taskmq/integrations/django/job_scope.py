"""Give a job threads of its own for ``sync_to_async``, and so for the async ORM. See ADR 47."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextvars import Token
from typing import ParamSpec, TypeVar

from asgiref.sync import SyncToAsync, ThreadSensitiveContext

from taskmq.app import App
from taskmq.base.first_use import once
from taskmq.jobs.job_threads import JobThreads, job_threads

from .borrowed_connections import DEFAULT_LIMIT, BorrowedConnections

__all__ = ["JobScope", "borrowed", "borrowed_for"]

P = ParamSpec("P")
R = TypeVar("R")


@once
def borrowed() -> BorrowedConnections:
    """The connections that the job threads of this process share."""
    return BorrowedConnections()


def borrowed_for(app: App) -> BorrowedConnections:
    """`borrowed`, with the app's limit."""
    resources = borrowed()
    resources.limit = app.config.async_connections or DEFAULT_LIMIT
    return resources


class _MainThread(Executor):
    """`JobThreads.main`, created by the first call. Many jobs make none."""

    def __init__(self, threads: JobThreads) -> None:
        self._threads = threads
        self._lock = threading.Lock()  # A job may run further event loops in other threads.

    def submit(self, fn: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Future[R]:
        with self._lock:
            main = self._threads.main
        return main.submit(fn, *args, **kwargs)

    def end(self) -> list[Future[None]]:
        with self._lock:
            return self._threads.end()


class JobScope:
    """A plain or async context manager. On exit, the job's threads close their connections.

    With ``is_thread_sensitive``, ``sync_to_async`` uses the job's main thread.
    ``ThreadSensitiveContext(executor=...)`` does the same, but older asgiref releases lack it, sync
    code cannot enter it, and it refuses the calls of a background task that outlives the job.
    """

    def __init__(self, app: App, *, is_thread_sensitive: bool = True) -> None:
        self._threads = JobThreads(borrowed_for(app))
        self._main = _MainThread(self._threads)
        self._is_thread_sensitive = is_thread_sensitive
        self._context_token: Token[ThreadSensitiveContext] | None = None

    def __enter__(self) -> None:
        self._threads_token = job_threads.set(self._threads)
        if self._is_thread_sensitive:
            context = ThreadSensitiveContext()
            SyncToAsync.context_to_thread_executor[context] = self._main
            self._context_token = SyncToAsync.thread_sensitive_context.set(context)

    def __exit__(self, *exc_info: object) -> None:
        for end in self._leave():
            end.result()

    async def __aenter__(self) -> None:
        self.__enter__()

    async def __aexit__(self, *exc_info: object) -> None:
        for end in self._leave():  # the next attempt must not overlap a cancelled query
            await asyncio.wrap_future(end)

    def _leave(self) -> list[Future[None]]:
        ends = self._main.end()
        if self._context_token is not None:
            SyncToAsync.thread_sensitive_context.reset(self._context_token)
        job_threads.reset(self._threads_token)
        return ends
