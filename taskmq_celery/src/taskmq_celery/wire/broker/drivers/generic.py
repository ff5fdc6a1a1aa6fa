"""Any kombu transport, through its own consumer and acknowledgements."""

from __future__ import annotations

import time
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property, partial
from typing import Any

from kombu.exceptions import ChannelError
from kombu.utils import json

from taskmq_celery.wire.broker.fetched import Fetched
from taskmq_celery.wire.messages import BrokerMessage

from .base import Demand, Driver, prepared

__all__ = ["GenericDriver"]

DRAIN_TIMEOUT = 0.05
ACKNOWLEDGING = frozenset({"azureservicebus", "confluentkafka", "gcpubsub", "pgmq", "qpid"})
"""kombu's modules for the brokers that keep a message until it is acknowledged."""


class GenericDriver(Driver):
    """Has the guarantees of the kombu transport, and no more."""

    def __init__(self, app: Any, connection: Any, learned: dict[str, Any]) -> None:
        super().__init__(app, connection, learned)
        self.queues: dict[str, Any] = {}
        self._tags: dict[str, str] = {}
        self._arrived: list[Fetched] = []
        self._poll_at = 0.0

    @cached_property
    def channel(self) -> Any:
        return self.connection.channel()

    @property
    def polling_interval(self) -> float:
        return float(getattr(self.connection.transport, "polling_interval", 0) or 0)

    def subscribe(self, queues: Mapping[str, Any]) -> None:
        for name in self.queues.keys() - queues.keys():
            del self.queues[name]
            self.on_cancel(name)
        for name in queues.keys() - self.queues.keys():
            self.queues[name] = queues[name].bind(self.channel)
            self.queues[name].declare()
            self.on_subscribe(name)

    def on_subscribe(self, name: str) -> None:
        tag = self._tags[name] = uuid.uuid4().hex
        self.queues[name].consume(tag, partial(self._on_message, name), no_ack=False)

    def on_cancel(self, name: str) -> None:
        if name in self._tags:
            self.channel.basic_cancel(self._tags.pop(name))

    def _on_message(self, queue: str, raw: Any) -> None:
        message = self.channel.message_to_python(raw)
        self._arrived.append(Fetched.from_kombu(queue, message, message))

    def fetch(self, demand: Demand) -> list[Fetched]:
        if not (demand.room and self.queues) or time.monotonic() < self._poll_at:
            return []
        found = self.poll(demand)
        if found is not None and not found:
            self._poll_at = time.monotonic() + self.polling_interval
        return found or []

    def poll(self, demand: Demand) -> list[Fetched] | None:
        """Ask the broker; ``None`` to ask later instead."""
        if demand.ready:  # the call may block for seconds, and they could not start meanwhile
            return None
        self.channel.basic_qos(0, demand.unacked + demand.room, False)
        with suppress(TimeoutError):
            self.connection.drain_events(timeout=DRAIN_TIMEOUT)
        arrived, self._arrived = self._arrived, []
        return arrived

    def decode(self, queue: str, payload: bytes, handle: Any) -> Fetched:
        """Read the JSON in which kombu's virtual transports store a message."""
        try:
            fields = json.loads(payload)
            fields["properties"].setdefault("delivery_tag", None)
            return Fetched.from_kombu(queue, self.channel.message_to_python(fields), handle)
        except Exception as error:  # any field may have any type
            raw = BrokerMessage(payload, "application/data", "binary", {}, {}, {})
            return Fetched(queue, raw, handle, error=f"not a kombu message: {error!r}")

    def ack(self, messages: Sequence[Fetched]) -> None:
        for fetched in messages:
            fetched.handle.ack()

    def requeue(self, messages: Sequence[Fetched]) -> None:
        for fetched in messages:
            fetched.handle.requeue()

    def reject(self, fetched: Fetched) -> None:
        fetched.handle.reject()

    def put(self, queue: str, message: BrokerMessage) -> None:
        self.channel.queue_declare(queue, durable=True, auto_delete=False)
        self.channel.basic_publish(prepared(self.channel, message), "", queue)

    @contextmanager
    def browse(self, queue: str) -> Iterator[list[Fetched]]:
        messages = []
        try:
            for _ in range(self.depth(queue)):
                if (raw := self.channel.basic_get(queue)) is not None:
                    messages.append(self.channel.message_to_python(raw))  # noqa: PERF401
            yield [Fetched.from_kombu(queue, message, message) for message in messages]
        finally:
            for message in messages:
                if not message.acknowledged:
                    message.requeue()

    def depth(self, queue: str) -> int:
        with suppress(ChannelError):
            return int(self.channel.queue_declare(queue, passive=True).message_count)
        return 0

    def purge(self, queue: str) -> int:
        return int(self.channel.queue_purge(queue) or 0)

    def risks(self) -> list[str]:
        name = type(self.connection.transport).__module__.rpartition(".")[2]
        if name in ACKNOWLEDGING:
            return [
                f"On the {name} transport, as with Celery, a task that waits or runs longer than "
                "the broker's lock timeout may run twice, and only the broker's own delivery limit "
                "stops a task that keeps killing its worker."
            ]
        return [
            f"The {name} transport may delete a message when it is fetched. As with Celery, the "
            "tasks that a worker holds are then lost if it is killed."
        ]
