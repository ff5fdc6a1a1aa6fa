"""An AMQP channel and the messages that are unsettled on it."""

from __future__ import annotations

import math
import time
import uuid
from collections.abc import Callable, Collection, Mapping
from itertools import takewhile
from typing import Any, NamedTuple

from amqp import spec

from taskmq_celery.wire.broker.fetched import Fetched

__all__ = ["Channel", "Handle"]


class Handle(NamedTuple):
    channel: Channel
    tag: int


class Channel:
    """A tag that is no longer unsettled is ignored: RabbitMQ would close the channel for it."""

    def __init__(self, connection: Any) -> None:
        self.amqp = connection.channel()
        self.amqp.auto_decode = False
        self.id: int = self.amqp.channel_id
        self.unsettled: dict[int, float] = {}
        """When each delivery tag arrived, in ascending order."""
        self.qos = 0, False
        self.requeued_at = -math.inf
        self._saturated: dict[str, Callable[[], None]] = {}
        self._owners: dict[int, str] = {}

    def new_tag(self) -> str:
        return f"taskmq-{self.id}-{uuid.uuid4().hex}"

    def consume(
        self,
        queue: str,
        tag: str,
        on_message: Callable[[Any], None],
        on_cancel: Callable[[str], None],
        arguments: Mapping[str, Any] | None = None,
    ) -> None:
        """Start a consumer.

        It does not wait for the reply. Another channel's error could interrupt that wait, and
        py-amqp would then reject every message of this consumer.
        """
        self.amqp.basic_consume(
            queue, tag, nowait=True, callback=on_message, on_cancel=on_cancel, arguments=arguments
        )

    def cancel_before_settling(
        self, consumer: str, delivered: Collection[int], then: Callable[[], None]
    ) -> None:
        """Cancel a consumer before the settlement of one of these tags gives it room."""
        self._saturated[consumer] = then
        self._owners.update(dict.fromkeys(delivered, consumer))

    def receive(self, queue: str, raw: Any) -> Fetched:
        self.unsettled[raw.delivery_tag] = time.monotonic()
        if self._saturated and (consumer := raw.delivery_info["consumer_tag"]) in self._saturated:
            self._owners[raw.delivery_tag] = consumer  # the queue applied a settlement late
        message = self.amqp.message_to_python(raw)
        return Fetched.from_kombu(queue, message, Handle(self, raw.delivery_tag))

    def oldest_age(self) -> float:
        """Seconds for which the oldest message has been unsettled."""
        now = time.monotonic()
        return now - next(iter(self.unsettled.values()), now)

    def set_qos(self, limit: int, is_global: bool) -> None:
        self.qos = limit, is_global
        self.amqp.basic_qos(0, limit, is_global)

    def round_trip(self) -> None:
        """Wait until RabbitMQ has read the commands so far, since an ack has no reply."""
        self.set_qos(*self.qos)

    def ack(self, tags: Collection[int]) -> None:
        """Acknowledge messages, with a single command for the oldest contiguous run."""
        known = self.unsettled.keys() & tags
        self._cancel_saturated(known)
        oldest = list(takewhile(known.__contains__, self.unsettled))
        if oldest:
            self.amqp.basic_ack(oldest[-1], multiple=True)
        for tag in known.difference(oldest):
            self.amqp.basic_ack(tag)
        for tag in known:
            del self.unsettled[tag]

    def requeue(self, tag: int) -> None:
        """Use a nack, which since RabbitMQ 4.3 does not count towards a delivery limit."""
        self._cancel_saturated({tag})
        if self.unsettled.pop(tag, None) is not None:
            self.amqp.send_method(spec.Basic.Nack, "Lbb", (tag, False, True))
            self.requeued_at = time.monotonic()

    def reject(self, tag: int, *, requeue: bool) -> None:
        self._cancel_saturated({tag})
        if self.unsettled.pop(tag, None) is not None:
            self.amqp.basic_reject(tag, requeue)
            if requeue:
                self.requeued_at = time.monotonic()

    def _cancel_saturated(self, settled: set[int]) -> None:
        for tag in settled if self._owners else ():
            if (consumer := self._owners.pop(tag, "")) in self._saturated:
                self._saturated.pop(consumer)()
                self.amqp.basic_cancel(consumer)

    def close(self) -> None:
        """RabbitMQ requeues the unsettled messages."""
        self.unsettled.clear()
        self._saturated.clear()
        self.amqp.close()
