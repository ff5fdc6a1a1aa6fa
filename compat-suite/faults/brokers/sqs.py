"""SQS as the broker, emulated by moto."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator
from contextlib import ExitStack, closing
from typing import Any

from tests import services
from tests.services.ports import HOST

from .base import Broker

# Longer than any ETA of the workloads, as Celery requires.
VISIBILITY_TIMEOUT = 30
COUNTS = [f"ApproximateNumberOfMessages{kind}" for kind in ("", "NotVisible", "Delayed")]


class SQSBroker(Broker):
    """Results are kept in a Redis that no fault reaches."""

    server: services.Moto

    def __init__(self, stack: ExitStack, server: services.Moto) -> None:
        super().__init__(stack, server)
        self._results = stack.enter_context(services.Redis())

    def settings(self, role: str) -> dict[str, Any]:
        options = {"visibility_timeout": VISIBILITY_TIMEOUT, "wait_time_seconds": 2}
        return {
            "broker_url": self.proxies[role].url,
            "broker_transport_options": self.server.transport_options | options,
            "result_backend": self._results.url,
        }

    def variables(self, role: str) -> dict[str, str]:
        endpoint = f"http://{HOST}:{self.proxies[role].port}"
        return self.server.client_environment | {"AWS_ENDPOINT_URL": endpoint}

    def take_messages(self) -> Iterator[tuple[str, bytes]]:
        with closing(self.server.client()) as sqs:
            for url in sqs.list_queues().get("QueueUrls", ()):
                while messages := sqs.receive_message(QueueUrl=url).get("Messages"):
                    envelope = json.loads(base64.b64decode(messages[0]["Body"]))
                    yield url.rpartition("/")[2], base64.b64decode(envelope["body"])
                    sqs.delete_message(QueueUrl=url, ReceiptHandle=messages[0]["ReceiptHandle"])

    def hidden_messages(self) -> int:
        total = 0
        with closing(self.server.client()) as sqs:
            for url in sqs.list_queues().get("QueueUrls", ()):
                counts = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=COUNTS)
                total += sum(map(int, counts["Attributes"].values()))
        return total
