"""Let a running task outlast ``consumer_timeout``, by exchanging its message for a fresh copy.

The copy passes through a quorum queue that only this connection consumes. If the worker dies, the
copy expires there, and RabbitMQ dead-letters it to the original queue until that confirms it.
"""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from taskmq_celery.wire.broker.drivers.base import NotPermitted
from taskmq_celery.wire.broker.fetched import Fetched
from taskmq_celery.wire.messages import BrokerMessage

from .admin import MAX_PREFETCH, AdminConnection
from .background import Background, batch_size
from .channel import Channel, Handle

__all__ = ["HoldingQueues"]

ARGUMENTS = {
    "x-queue-type": "quorum",
    "x-message-ttl": 15_000,
    "x-expires": 7 * 86_400_000,
    "x-overflow": "reject-publish",  # without it, RabbitMQ ignores the strategy
    "x-dead-letter-strategy": "at-least-once",
    "x-dead-letter-exchange": "",
}
PAUSE = 5.0
"""Seconds between two attempts after a failure."""


class HoldingQueues:
    """One queue for each original queue, created when it is first needed."""

    def __init__(
        self,
        connection: Any,
        background: Background,
        writer: AdminConnection,
        on_error: Callable[[object], None],
    ) -> None:
        self.channel: Channel | None = None
        self.arrived: list[Fetched] = []
        self._connection, self._background, self._writer = connection, background, writer
        self._on_error = on_error
        self._names: dict[str, str] = {}
        self._awaited: dict[str, Fetched] = {}
        """The messages whose copies are on their way, by `_key`."""
        self._retry_at = 0.0
        self._has_dead_letters = False

    @property
    def has_failed(self) -> bool:
        """Whether an attempt has failed just now."""
        return time.monotonic() < self._retry_at

    def holds(self, fetched: Fetched) -> bool:
        return fetched.handle.channel is self.channel

    def renew(self, queue: str, due: Sequence[Fetched]) -> None:
        """Take the next step towards replacing these messages."""
        if queue not in self._names:
            name = f"taskmq.held.{uuid.uuid4().hex}"
            declare = partial(self._declare, name, queue)
            self._background.submit(declare, partial(self._on_declared, queue, name))
            return
        due = due[: batch_size(fetched.message for fetched in due)]
        self._awaited.update((_key(fetched), fetched) for fetched in due)
        copies = [fetched.copy(id=_key(fetched), redelivered=True) for fetched in due]
        self._background.submit(partial(self._publish, self._names[queue], copies), self._report)

    def _declare(self, name: str, queue: str) -> None:
        self._writer.declare(name, {**ARGUMENTS, "x-dead-letter-routing-key": queue})
        with self._writer.channel() as channel:
            channel.basic_get(name)  # a refusal to read must not come on the worker's connection

    def _publish(self, name: str, copies: Sequence[BrokerMessage]) -> None:
        if not all(self._writer.publish(name, copies)):
            raise NotPermitted(f"the queue {name!r} refuses messages")

    def _report(self, outcome: object) -> None:
        if isinstance(outcome, Exception):
            self._retry_at = time.monotonic() + PAUSE
            self._on_error(outcome)

    def _on_declared(self, queue: str, name: str, outcome: Exception | None) -> None:
        if outcome is not None:
            self._report(outcome)
            return
        if self.channel is None:  # quorum queues refuse the main channel's global prefetch limit
            self.channel = Channel(self._connection)
            self.channel.set_qos(MAX_PREFETCH, False)
        channel = self.channel
        channel.consume(
            name,
            channel.new_tag(),
            lambda raw: self.arrived.append(channel.receive(queue, raw)),
            lambda _tag: self._on_error(f"the queue {self._names.pop(queue, name)!r} is gone"),
        )
        self._names[queue] = name

    def take_copies(self) -> dict[Fetched, Handle]:
        """The messages whose copies have arrived, each with the handle of its copy."""
        copies = {}
        while self.arrived:
            copy = self.arrived.pop()
            if original := self._awaited.pop(copy.notes.get("id", ""), None):
                copies[original] = copy.handle
            else:  # it has been settled, or another copy came first
                copy.handle.channel.ack([copy.handle.tag])
        return copies

    def cancel(self, fetched: Fetched) -> None:
        """A message is being settled, so a copy that is on its way is not needed."""
        if self._awaited:
            self._awaited.pop(_key(fetched), None)

    def forget(self, closed: Channel) -> None:
        """RabbitMQ has taken back the messages of a channel."""
        self._awaited = {k: v for k, v in self._awaited.items() if v.handle.channel is not closed}
        if closed is self.channel:
            self.channel, self._names, self.arrived = None, {}, []

    def dead_letter(self, fetched: Fetched) -> None:
        """Leave it to RabbitMQ to move a copy to the original queue."""
        fetched.handle.channel.reject(fetched.handle.tag, requeue=False)
        self._has_dead_letters = True

    def delete_if_empty(self) -> None:
        if self.channel and not (self.channel.unsettled or self._has_dead_letters):
            channel, names = self.channel, self._names.values()
            self.forget(channel)
            channel.close()
            for name in names:
                self._background.submit(partial(self._writer.delete, name), lambda _: None)


def _key(fetched: Fetched) -> str:
    """Unique on this connection, also after a message has been freed."""
    return f"{id(fetched)}-{fetched.renewed_at}"
