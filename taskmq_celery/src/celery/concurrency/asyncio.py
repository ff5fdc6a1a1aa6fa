"""``async def`` tasks on one event loop, and other tasks in threads."""

from __future__ import annotations

from . import thread

__all__ = ("TaskPool",)


class TaskPool(thread.TaskPool):
    """Runs tasks in the engine's asyncio pool. Direct calls run in threads."""

    name = engine_pool = "asyncio"
