"""A second RabbitMQ connection, for our own queues and for confirmed copies of messages.

RabbitMQ stops reading a publishing connection during a resource alarm, and closes a channel after
a refused command. Neither may happen to the connection that holds a worker's messages.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from amqp.exceptions import AccessRefused, MessageNacked, NotFound, ResourceLocked

from taskmq_celery.wire.broker.fetched import Fetched
from taskmq_celery.wire.messages import BrokerMessage

from .base import NotPermitted, prepared

__all__ = ["AdminConnection", "close_quickly"]

TIMEOUT = 10.0
"""Seconds to wait for an answer, or for a lock."""
IDLE_TIMEOUT = 20.0
"""The connection has no heartbeats, so it is not reused after this many idle seconds."""


class AdminConnection:
    """Connects on demand to the broker of ``template``. For one thread at a time."""

    def __init__(self, template: Any) -> None:
        self._template = template
        self._connection: Any = None
        self._used_at = 0.0

    @contextmanager
    def channel(self) -> Iterator[Any]:
        """A new channel. Raises `NotPermitted` for a refused command."""
        try:
            channel = self._connect().channel()
            channel.auto_decode = False
            try:
                yield channel
            except (AccessRefused, NotFound, ResourceLocked) as error:
                # py-amqp has reopened the channel.
                channel.close()
                if isinstance(error, AccessRefused):
                    raise NotPermitted(error.reply_text) from error
                raise
            channel.close()
        except (NotFound, NotPermitted, ResourceLocked):
            raise
        except BaseException:
            self.close()
            raise

    def _connect(self) -> Any:
        self.close_if_idle()
        self._used_at = time.monotonic()
        if self._connection is None:
            options = {**self._template.transport_options, "confirm_publish": False, "heartbeat": 0}
            connection = self._template.clone(heartbeat=0, transport_options=options)
            connection.ensure_connection(
                max_retries=len(connection.alt), interval_start=0, interval_step=0
            )
            connection.connection.sock.settimeout(TIMEOUT)
            self._connection = connection
        return self._connection

    def declare(self, queue: str, arguments: Mapping[str, Any]) -> int:
        """Create a durable queue, classic unless the arguments differ. Returns its depth."""
        with self.channel() as channel:
            arguments = {"x-queue-type": "classic", **arguments}
            ok = channel.queue_declare(queue, durable=True, auto_delete=False, arguments=arguments)
            return int(ok.message_count)

    def depth(self, queue: str) -> int | None:
        """``None`` if the queue does not exist."""
        with suppress(NotFound, ResourceLocked), self.channel() as channel:
            return int(channel.queue_declare(queue, passive=True).message_count)
        return None

    def publish(self, queue: str, messages: Sequence[BrokerMessage]) -> None:
        """Returns once the queue has confirmed every message."""
        unconfirmed = set(range(1, len(messages) + 1))

        def on_ack(tag: int, multiple: bool) -> None:
            unconfirmed.difference_update(range(1 if multiple else tag, tag + 1))

        def on_refusal(*_: object) -> None:
            raise MessageNacked(f"queue {queue!r} is full or does not exist")

        with self.channel() as channel:
            channel.events["basic_ack"].add(on_ack)
            channel.events["basic_nack"].add(on_refusal)
            channel.events["basic_return"].add(on_refusal)
            channel.confirm_select()
            for message in messages:
                channel.basic_publish(prepared(channel, message), "", queue, mandatory=True)
            while unconfirmed:
                self._connection.drain_events(timeout=TIMEOUT)

    @contextmanager
    def lock(self, name: str) -> Iterator[None]:
        """Exclude other clients, by owning an exclusive queue. A crash releases it."""
        queue, deadline = f"{name}.lock", time.monotonic() + TIMEOUT
        while True:
            with suppress(ResourceLocked, NotFound), self.channel() as channel:
                channel.queue_declare(queue, exclusive=True, arguments={"x-queue-type": "classic"})
                break
            if time.monotonic() > deadline:
                raise TimeoutError(f"another client holds the queue {queue!r}")
            time.sleep(0.02)
        try:
            yield
        finally:
            if self._connection is not None:
                self.delete(queue)

    @contextmanager
    def browse(self, queue: str) -> Iterator[list[Fetched]]:
        """Every message of a queue. The lock keeps two readers from each seeing a part."""
        if self.depth(queue) is None:
            yield []
            return
        with self.lock(queue), self.channel() as channel:
            raw: list[Any] = []
            if (first := channel.basic_get(queue)) is not None:
                raw.append(first)
                count = first.delivery_info["message_count"] + 1
                tag = channel.basic_consume(queue, callback=raw.append)
                with suppress(TimeoutError):  # some have expired meanwhile
                    while len(raw) < count:
                        self._connection.drain_events(timeout=2)
                channel.basic_cancel(tag)
            messages = map(channel.message_to_python, raw)
            yield [Fetched.from_kombu(queue, message, message) for message in messages]

    def delete(self, queue: str) -> None:
        with self.channel() as channel:
            channel.queue_delete(queue)

    def close_if_idle(self) -> None:
        if time.monotonic() - self._used_at > IDLE_TIMEOUT:
            self.close()

    def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            close_quickly(connection)


def close_quickly(connection: Any, channel: Any = None) -> None:
    """Close a kombu connection without waiting long for a broker that is gone."""
    with suppress(Exception):
        if connection.connected:
            connection.connection.sock.settimeout(5.0)
            if channel is not None:
                channel.close()  # waits until its last acks are processed
            connection.connection.close()
    with suppress(Exception):
        connection.collect()
