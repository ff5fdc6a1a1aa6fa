"""Close the database connections of Django's async ORM in the asyncio pool.

Django makes the async queries of all tasks in one shared thread, which task signals never reach.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from contextvars import Context
from typing import TYPE_CHECKING, Any

from celery.utils.log import get_logger

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

__all__ = ("AsyncConnections",)

logger = get_logger(__name__)


class AsyncConnections:
    """Closes the shared thread's connections when the last running task ends. While other tasks
    run, which may hold cursors, it closes only the broken ones."""

    def __init__(self, connections: Callable[[], Iterable[Any]], close: Callable[[], None]) -> None:
        self._connections = connections
        self._close = close
        self._lock = threading.Lock()
        self._running = 0
        self._is_scheduled = False

    def task_started(self) -> None:
        with self._lock:
            self._running += 1

    def task_ended(self, loop: AbstractEventLoop) -> None:
        import asyncio  # slow to import

        from asgiref.sync import sync_to_async

        with self._lock:
            self._running = max(0, self._running - 1)
            was_scheduled, self._is_scheduled = self._is_scheduled, True
        if not was_scheduled:
            Context().run(asyncio.run_coroutine_threadsafe, sync_to_async(self._clean_up)(), loop)

    def _clean_up(self) -> None:
        with self._lock:
            self._is_scheduled, is_idle = False, not self._running
        try:
            if is_idle:
                self._close()
            for connection in self._connections():
                if connection.errors_occurred and connection.connection is not None:
                    connection.errors_occurred = not connection.is_usable()
                    if connection.errors_occurred:
                        connection.close()
        except Exception:
            logger.exception("Cannot close the database connections of async tasks")
