"""Publish confirmed messages to single queues, in background batches."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from functools import partial

from taskmq_celery.wire.broker.drivers.base import OnSent
from taskmq_celery.wire.messages import BrokerMessage

from .background import Background, batch_size
from .own_queues import OwnQueues

__all__ = ["Publisher"]


class Publisher:
    def __init__(self, queues: OwnQueues, background: Background) -> None:
        self.waiting: dict[str, list[tuple[BrokerMessage, OnSent]]] = defaultdict(list)
        """By queue, the messages for `send_batch`."""
        self._queues, self._background = queues, background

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

        self._background.submit(partial(self._queues.publish, queue, messages), report)
