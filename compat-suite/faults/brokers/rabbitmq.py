"""RabbitMQ as the broker."""

from __future__ import annotations

import re
from contextlib import ExitStack
from typing import Any

import amqp
from tests import services
from tests.services.service import HOST

from faults.observations import Evidence

from .base import Broker

QUEUE_NAMES = (
    "[binary_to_list(element(4, amqqueue:get_name(Q)))"
    " || Q <- rabbit_amqqueue:list(), amqqueue:is_durable(Q), not rabbit_amqqueue:is_exclusive(Q)]"
)
# The seventh field of the node's row counts the queues that were created since it started.
QUEUES_CREATED = "ets:lookup_element(connection_churn_metrics, node(), 7)"


class RabbitMQBroker(Broker):
    """Results are kept in a Redis that no fault reaches."""

    server: services.RabbitMQ

    def __init__(self, stack: ExitStack, server: services.RabbitMQ) -> None:
        super().__init__(stack, server)
        self._results = stack.enter_context(services.Redis())

    def settings(self, role: str) -> dict[str, Any]:
        return {
            "broker_url": self.proxies[role].url,
            # Without confirms, a call that returned does not show that RabbitMQ has the task.
            # Workers keep the default: Celery's block on their own events while confirms are late.
            "broker_transport_options": {"confirm_publish": role == "client"},
            "result_backend": self._results.url,
        }

    def measure(self, evidence: Evidence) -> None:
        evidence.queues_created = int(self.server.evaluate(QUEUES_CREATED))

    def contents(self) -> bytes:
        for proxy in self.proxies.values():
            proxy.reset()  # a half-open connection still holds its messages
        services.wait_until(
            lambda: self.server.evaluate("length(rabbit_channel:list())") == "0",
            "RabbitMQ to close all channels",
        )
        bodies = []
        with amqp.Connection(f"{HOST}:{self.server.port}") as connection:
            channel = connection.channel()
            channel.auto_decode = False
            for name in re.findall(r'"([^"]+)"', self.server.evaluate(QUEUE_NAMES)):
                while (message := channel.basic_get(name)) is not None:
                    bodies.append(message.body or b"")
        return b"".join(bodies)
