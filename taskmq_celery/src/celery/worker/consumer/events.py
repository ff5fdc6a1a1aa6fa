"""The step for the events that the worker sends."""

from __future__ import annotations

from typing import Any

from celery import bootsteps

from .connection import Connection

__all__ = ("Events",)


class Events(bootsteps.StartStopStep):
    """Sets ``consumer.event_dispatcher``. The dispatcher is active from before the child processes
    start until after they exit, because they send events too."""

    requires = (Connection,)

    def __init__(
        self,
        c: Any,
        task_events: bool | None = True,
        without_heartbeat: bool = False,
        without_gossip: bool = False,
        **kwargs: Any,
    ) -> None:
        super().__init__(c, **kwargs)
        c.event_dispatcher = c.controller.events.dispatcher

    def shutdown(self, c: Any) -> None:
        """Send the remaining events and disable the dispatcher."""
        c.controller.events.stop()
