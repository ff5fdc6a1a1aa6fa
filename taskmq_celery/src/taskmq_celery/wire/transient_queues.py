"""Declare Celery 5.6's transient queues on RabbitMQ 4.3, which refuses them unless exclusive."""

from __future__ import annotations

import re
from typing import Any

from kombu.entity import Queue

__all__ = ["ListenerQueue", "refuses_transient_queues"]


def refuses_transient_queues(channel: Any) -> bool:
    """Whether the channel's broker refuses a queue that is neither durable nor exclusive."""
    server = getattr(getattr(channel, "connection", None), "server_properties", None)
    if not isinstance(server, dict) or server.get("product") != "RabbitMQ":
        return False
    return tuple(map(int, re.findall(r"\d+", server.get("version", ""))[:2])) >= (4, 3)


class ListenerQueue(Queue):
    """A control or event queue. It becomes exclusive where the broker demands that."""

    def queue_declare(
        self, nowait: bool = False, passive: bool = False, channel: Any = None
    ) -> Any:
        if not self.durable and refuses_transient_queues(channel or self.channel):
            self.exclusive = True
        return super().queue_declare(nowait, passive, channel)  # type: ignore[no-untyped-call]  # kombu
