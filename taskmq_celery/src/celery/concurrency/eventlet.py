"""Tasks in eventlet's green threads."""

from __future__ import annotations

from celery import signals

from . import thread

__all__ = ("TaskPool",)


class TaskPool(thread.TaskPool):
    """Runs tasks in the engine's eventlet pool. Direct calls also run in green threads."""

    name = engine_pool = "eventlet"
    is_green = True
    task_join_will_block = False

    def on_start(self) -> None:
        signals.eventlet_pool_started.send(sender=self)

    def on_stop(self) -> None:
        signals.eventlet_pool_preshutdown.send(sender=self)
        super().on_stop()
        signals.eventlet_pool_postshutdown.send(sender=self)
