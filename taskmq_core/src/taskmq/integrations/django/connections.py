"""Renew Django's database connections around each job."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

from asgiref.sync import ThreadSensitiveContext, sync_to_async
from django.conf import settings
from django.db import connections, reset_queries

from taskmq import App, Middleware
from taskmq.hooks import WorkerHook
from taskmq.middleware import Run

__all__ = ["manage_connections"]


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


class _Connections(Middleware, WorkerHook):
    def __init__(self) -> None:
        self._pid = os.getpid()
        self._inherited: list[object] = []

    @contextmanager
    def around_run(self, run: Run) -> Iterator[None]:
        _close_old(run)
        try:
            yield
        finally:
            _close_old(run)

    @asynccontextmanager
    async def around_async_run(self, run: Run) -> AsyncIterator[None]:
        """As for an ASGI request, the ORM's queries get a thread and a connection of their own."""
        if run.context.app.is_eager:  # An eager job uses its caller's connections.
            yield
            return
        async with ThreadSensitiveContext():
            try:
                yield
            finally:
                await sync_to_async(connections.close_all)()

    def on_start(self, worker: object) -> None:
        """Close what importing the tasks has opened, before children are forked."""
        for connection in _idle_connections():
            connection.close()
            if connection.settings_dict.get("OPTIONS", {}).get("pool"):
                connection.close_pool()

    def on_child_start(self, app: App) -> None:
        """Forget inherited connections. Closing one would end the parent's session too."""
        if os.getpid() != self._pid:
            for connection in connections.all(initialized_only=True):
                self._inherited.append(connection.connection)
                connection.connection = None


def _close_old(run: Run) -> None:
    if not run.context.app.is_eager:  # An eager job uses its caller's connections.
        for connection in _idle_connections():
            connection.close_if_unusable_or_obsolete()
        reset_queries()  # With DEBUG, a connection keeps the text of its last 9,000 queries.


def _idle_connections() -> list[Any]:
    return [each for each in connections.all(initialized_only=True) if not each.in_atomic_block]
