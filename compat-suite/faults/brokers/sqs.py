"""SQS as the broker, emulated by moto."""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from typing import Any

from tests import services
from tests.services.service import HOST

from .base import Broker

# Longer than any ETA of the workloads, as Celery requires.
VISIBILITY_TIMEOUT = 30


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

    def contents(self) -> bytes:
        time.sleep(VISIBILITY_TIMEOUT)  # until the messages that workers held are visible
        envelopes = (json.loads(base64.b64decode(body)) for body in self._take_all())
        return b"".join(base64.b64decode(each["body"]) for each in envelopes)

    def _take_all(self) -> Iterator[str]:
        with closing(self.server.client()) as sqs:
            for url in sqs.list_queues().get("QueueUrls", ()):
                while messages := sqs.receive_message(QueueUrl=url).get("Messages"):
                    yield messages[0]["Body"]
                    sqs.delete_message(QueueUrl=url, ReceiptHandle=messages[0]["ReceiptHandle"])
