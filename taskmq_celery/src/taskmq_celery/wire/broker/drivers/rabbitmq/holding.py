"""Hold a message for longer than ``consumer_timeout``, by exchanging it for a fresh copy.

The copy passes through a quorum queue that only this connection consumes. If the worker dies, the
copy expires there, and RabbitMQ dead-letters it to the original queue until that confirms it.
"""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from taskmq_celery.wire.broker.fetched import Fetched

from .admin import MAX_PREFETCH, AdminConnection
from .background import Background, batch_size

__all__ = ["HoldingQueues"]

ARGUMENTS = {
    "x-queue-type": "quorum",
    "x-message-ttl": 15_000,
    "x-expires": 7 * 86_400_000,
    "x-overflow": "reject-publish",  # without it, RabbitMQ ignores the strategy
    "x-dead-letter-strategy": "at-least-once",
    "x-dead-letter-exchange": "",
}
MAX_COPIES = MAX_PREFETCH - 1000
PAUSE = 5.0
"""Seconds between two attempts after a failure."""


class HoldingQueues:
    """One queue for each original queue, created when it is first needed."""

    def __init__(
        self,
        connection: Any,
        background: Background,
        writer: AdminConnection,
        on_copy: Callable[[Fetched, int], None],
        on_error: Callable[[Exception], None],
    ) -> None:
        """``on_copy`` receives a message and the delivery tag, on `channel`, of its replacement."""
        self.channel: Any = None
        self.held: set[Fetched] = set()
        self._connection, self._background, self._writer = connection, background, writer
        self._on_copy, self._on_error = on_copy, on_error
        self._names: dict[str, str] = {}
        self._awaited: dict[str, Fetched] = {}
        """The messages whose copies are on their way, by `_key`."""
        self._retry_at = 0.0
        self._has_dead_letters = False

    def renew(self, queue: str, due: Sequence[Fetched]) -> None:
        """Take the next step towards replacing these messages."""
        if time.monotonic() < self._retry_at:
            return
        if queue not in self._names:
            name = f"taskmq.held.{uuid.uuid4().hex}"
            arguments = {**ARGUMENTS, "x-dead-letter-routing-key": queue}
            declare = partial(self._writer.declare, name, arguments)
            self._background.submit(declare, partial(self._on_declared, queue, name))
            return
        due = [message for message in due if message in self.held or len(self.held) < MAX_COPIES]
        due = due[: batch_size(fetched.message for fetched in due)]
        self._awaited.update((_key(fetched), fetched) for fetched in due)
        copies = [fetched.copy(id=_key(fetched), redelivered=True) for fetched in due]
        publish = partial(self._writer.publish, self._names[queue], copies)
        self._background.submit(publish, self._report)

    def _report(self, outcome: object) -> None:
        if isinstance(outcome, Exception):
            self._retry_at = time.monotonic() + PAUSE
            self._on_error(outcome)

    def _on_declared(self, queue: str, name: str, outcome: Exception | None) -> None:
        if outcome is not None:
            self._report(outcome)
            return
        if self.channel is None:  # quorum queues refuse the main channel's global prefetch limit
            self.channel = self._connection.channel()
            self.channel.auto_decode = False
            self.channel.basic_qos(0, MAX_PREFETCH, False)
        self.channel.basic_consume(name, name, callback=partial(self._on_message, queue))
        self._names[queue] = name

    def _on_message(self, queue: str, raw: Any) -> None:
        copy = Fetched.from_kombu(queue, self.channel.message_to_python(raw), None)
        original = self._awaited.pop(copy.notes.get("id", ""), None)
        if original is None:  # it has been settled, or another copy came first
            self.channel.basic_ack(raw.delivery_tag)
        else:
            self._on_copy(original, raw.delivery_tag)
            self.held.add(original)

    def cancel(self, fetched: Fetched) -> None:
        """A message is being settled, so a copy that is on its way is not needed."""
        if self._awaited:
            self._awaited.pop(_key(fetched), None)

    def round_trip(self) -> None:
        """Wait until RabbitMQ has read the commands on `channel`."""
        self.channel.basic_qos(0, MAX_PREFETCH, False)

    def dead_letter(self, tag: int) -> None:
        """Leave it to RabbitMQ to move a copy to the original queue."""
        self.channel.basic_reject(tag, requeue=False)
        self._has_dead_letters = True

    def delete_if_empty(self) -> None:
        if not (self.held or self._has_dead_letters):
            for name in self._names.values():
                self.channel.basic_cancel(name)
                self.channel.queue_delete(name)


def _key(fetched: Fetched) -> str:
    """Unique on this connection, also after a message has been freed."""
    return f"{id(fetched)}-{fetched.renewed_at}"
