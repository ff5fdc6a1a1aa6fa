"""Renew Django's database connections around each job."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager, contextmanager, nullcontext
from typing import Any

from django.conf import settings

from taskmq.app import App
from taskmq.base.threads.renewing_executor import renewals
from taskmq.execution.task_hooks import call_hook
from taskmq.hooks import WorkerHook
from taskmq.states import JobState
from taskmq.tasks.middleware import Middleware, Run
from taskmq.transactions.django_connections import used_connections

from .framework import DjangoFramework, async_scope
from .job_scope import JobScope, borrowed

__all__ = ["ClosingConnections", "manage_connections"]


def manage_connections(app: App) -> None:
    """Renew database connections around each job, as Django does around each request.

    `App.load` calls this if Django is set up and has a database.
    """
    engines = [each.get("ENGINE", "dummy") for each in settings.DATABASES.values()]
    has_database = any(not each.endswith("dummy") for each in engines)
    if has_database and not any(isinstance(each, _Connections) for each in app._runtime.hooks):
        upkeep = _Connections()
        app.add_middleware(upkeep)
        app.add_hook(upkeep)
        app.add_hook(DjangoFramework())
        renewals.add(_close_old)


class _Connections(Middleware, WorkerHook):
    ignores_headers = True

    def __init__(self) -> None:
        self._pid = os.getpid()
        self._inherited: list[object] = []

    @contextmanager
    def around_run(self, run: Run) -> Iterator[None]:
        """A plain task that starts an event loop keeps asgiref's own thread, as under Celery."""
        if run.context._runtime.is_eager:  # An eager job uses its caller's connections.
            yield
            return
        _close_old()
        try:
            with JobScope(
                run.context.app, is_thread_sensitive=run.task._taskmq_spec.runs_coroutine
            ):
                yield
        finally:
            _close_old()

    def around_async_run(self, run: Run) -> AbstractAsyncContextManager[None]:
        has_own_scope = run.task._taskmq_spec.on_loop is not None
        return nullcontext() if has_own_scope else async_scope(run.context.app)

    def on_start(self, worker: object) -> None:
        """Close what importing the tasks has opened, before children are forked."""
        for connection in _idle_connections():
            connection.close()
            _close_pool(connection)

    def on_stop(self, worker: object, report: object) -> None:
        borrowed().close_idle()

    def on_child_start(self, app: App) -> None:
        """Forget inherited connections. Closing one would end the parent's session too."""
        if os.getpid() != self._pid:
            for connection in used_connections():
                self._inherited.append(connection.connection)
                connection.connection = None


class ClosingConnections(Middleware):
    """Closes a job's connections whatever ``CONN_MAX_AGE`` is, as Celery does. A child process also
    closes Django's pool, which no other job shares."""

    def after_run(self, run: Run, state: JobState) -> None:
        call_hook(run.task, "after_return", run.context, state)  # It may use the database.
        app = run.context.app
        if not (app._runtime.is_eager or run.task._taskmq_spec.runs_coroutine or run.killed):
            for connection in _idle_connections():
                connection.close()
                if app._runtime.send_to_worker is not None:
                    _close_pool(connection)


def _close_pool(connection: Any) -> None:
    has_pool = connection.settings_dict.get("OPTIONS", {}).get("pool")
    if has_pool and hasattr(connection, "close_pool"):  # not every backend has the method
        connection.close_pool()


def _close_old() -> None:
    for connection in used_connections():
        # A test database in memory is never closed, and the running test may forbid its use.
        is_in_memory = connection.vendor == "sqlite" and connection.is_in_memory_db()
        if not connection.in_atomic_block and not is_in_memory:
            connection.close_if_unusable_or_obsolete()
        connection.queries_log.clear()  # With DEBUG, it has the text of the last 9,000 queries.


def _idle_connections() -> list[Any]:
    return [each for each in used_connections() if not each.in_atomic_block]
