"""Publish confirmed messages to single queues, at once or in background batches."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from amqp.exceptions import NotFound

from taskmq_celery.wire.broker.drivers.base import (
    BEAT_QUEUE,
    DEAD_QUEUE,
    REVOKED_QUEUE,
    REVOKED_TTL,
    STARTS_QUEUE,
    NotPermitted,
    OnSent,
)
from taskmq_celery.wire.messages import BrokerMessage

from .admin import AdminConnection
from .background import Background, batch_size

__all__ = ["Publisher"]

OWN_QUEUES: dict[str, dict[str, int]] = {
    BEAT_QUEUE: {},
    DEAD_QUEUE: {},
    REVOKED_QUEUE: {"x-message-ttl": REVOKED_TTL * 1000, "x-max-length": 50_000},
    STARTS_QUEUE: {"x-message-ttl": 86_400_000, "x-max-length": 5000},
}


class Publisher:
    """Creates a queue that does not exist. ``queue_named`` returns one of the app's queues."""

    def __init__(
        self, writer: AdminConnection, background: Background, queue_named: Callable[[str], Any]
    ) -> None:
        self.waiting: dict[str, list[tuple[BrokerMessage, OnSent]]] = defaultdict(list)
        """By queue, the messages for `send_batch`."""
        self.were_full: set[str] = set()
        self._writer, self._background, self._queue_named = writer, background, queue_named

    def publish(self, queue: str, messages: Sequence[BrokerMessage]) -> Sequence[Exception | None]:
        """Publish messages, and return each one's error or ``None``."""
        try:
            taken = self._writer.publish(queue, messages)
        except NotFound:
            self._declare(queue)
            taken = self._writer.publish(queue, messages)
        if not all(taken):
            self.were_full.add(queue)
        refusal = NotPermitted(f"the queue {queue!r} is full")
        return [None if is_taken else refusal for is_taken in taken]

    def _declare(self, queue: str) -> None:
        if queue in OWN_QUEUES:
            self._writer.declare(queue, OWN_QUEUES[queue])
        else:
            with self._writer.channel() as channel:
                self._queue_named(queue).bind(channel).declare()

    def send_batch(self) -> None:
        """Begin the next batch, unless the background is busy."""
        if not self.waiting or self._background.pending:
            return
        queue = next(iter(self.waiting))
        waiting = self.waiting.pop(queue)
        count = batch_size(message for message, _ in waiting)
        if waiting[count:]:
            self.waiting[queue] = waiting[count:]
        messages, callbacks = zip(*waiting[:count], strict=True)

        def report(outcome: Sequence[Exception | None] | Exception) -> None:
            for index, callback in enumerate(callbacks):
                callback(outcome if isinstance(outcome, Exception) else outcome[index])

        self._background.submit(partial(self.publish, queue, messages), report)
