"""Renew Django's database connections around each job."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import Executor, Future, wait
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import Any, ParamSpec, TypeVar

from asgiref.sync import SyncToAsync, ThreadSensitiveContext
from django.conf import settings
from django.db import connections, reset_queries
from django.db.backends.signals import connection_created

from taskmq import App, Middleware
from taskmq.hooks import WorkerHook
from taskmq.middleware import Run
from taskmq.support.shared_threads import JOB_THREADS, Borrower, current_borrower
from taskmq.support.thread_resources import current_resources, use_resources

from .thread_connections import ThreadConnections

__all__ = ["manage_connections"]

P = ParamSpec("P")
R = TypeVar("R")

CLOSE_TIMEOUT = 5.0
"""Seconds for which a stopping worker waits for the job threads to close their connections."""


def manage_connections(app: App) -> None:
    """Renew database connections around each job, as Django does around each request.

    `App.load` calls this if Django is set up and has a database.
    """
    engines = [each.get("ENGINE", "dummy") for each in settings.DATABASES.values()]
    has_database = any(not each.endswith("dummy") for each in engines)
    if has_database and not any(isinstance(each, _Connections) for each in app.hooks):
        upkeep = _Connections()
        app.add_middleware(upkeep)
        app.add_hook(upkeep)
    if has_database and not isinstance(current_resources(), ThreadConnections):
        resources = ThreadConnections()
        connection_created.connect(resources.on_connect)
        use_resources(resources)


class _JobExecutor(Executor):
    """Runs one job's thread-sensitive calls in the job threads, one at a time."""

    def __init__(self, job: Borrower) -> None:
        self._job = job

    def submit(self, fn: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Future[R]:
        return JOB_THREADS.submit_in_order(partial(fn, *args, **kwargs), self._job)


@contextmanager
def _borrowing_threads(job: Borrower) -> Iterator[None]:
    """Send ``sync_to_async``, and so the async ORM, to the job threads.

    ``ThreadSensitiveContext(executor=...)`` does the same, but older asgiref releases lack it, sync
    code cannot enter it, and it refuses the calls of a background task that outlives the job.
    """
    context = ThreadSensitiveContext()
    SyncToAsync.context_to_thread_executor[context] = _JobExecutor(job)
    context_token = SyncToAsync.thread_sensitive_context.set(context)
    job_token = current_borrower.set(job)
    try:
        yield
    finally:
        current_borrower.reset(job_token)
        SyncToAsync.thread_sensitive_context.reset(context_token)


class _Connections(Middleware, WorkerHook):
    def __init__(self) -> None:
        self._pid = os.getpid()
        self._inherited: list[object] = []

    @contextmanager
    def around_run(self, run: Run) -> Iterator[None]:
        """A sync task borrows job threads too, if it runs an event loop."""
        if run.context.app.is_eager:  # An eager job uses its caller's connections.
            yield
            return
        job = Borrower()
        _close_old()
        try:
            with _borrowing_threads(job):
                yield
        finally:
            for release in JOB_THREADS.end(job):
                release.result()
            _close_old()

    @asynccontextmanager
    async def around_async_run(self, run: Run) -> AsyncIterator[None]:
        if run.context.app.is_eager:
            yield
            return
        job = Borrower()
        try:
            with _borrowing_threads(job):
                yield
        finally:
            await _end(job)

    def on_start(self, worker: object) -> None:
        """Close what importing the tasks has opened, before children are forked."""
        for connection in _idle_connections():
            connection.close()
            if connection.settings_dict.get("OPTIONS", {}).get("pool"):
                connection.close_pool()

    def on_stop(self, worker: object, report: object) -> None:
        wait(JOB_THREADS.retire(), CLOSE_TIMEOUT)

    def on_child_start(self, app: App) -> None:
        """Forget inherited connections. Closing one would end the parent's session too."""
        if os.getpid() != self._pid:
            for connection in connections.all(initialized_only=True):
                self._inherited.append(connection.connection)
                connection.connection = None


async def _end(job: Borrower) -> None:
    """Wait for the query of a cancelled job, so that the next attempt does not overlap it."""
    try:
        if job.ordered:
            await asyncio.wrap_future(JOB_THREADS.submit_in_order(lambda: None, job))
    finally:
        releases = JOB_THREADS.end(job)
    for release in releases:
        await asyncio.wrap_future(release)


def _close_old() -> None:
    for connection in _idle_connections():
        connection.close_if_unusable_or_obsolete()
    reset_queries()  # With DEBUG, a connection keeps the text of its last 9,000 queries.


def _idle_connections() -> list[Any]:
    return [each for each in connections.all(initialized_only=True) if not each.in_atomic_block]
