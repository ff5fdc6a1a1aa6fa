"""A short-lived RabbitMQ connection, for our own queues and for confirmed copies of messages."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from amqp.exceptions import AccessRefused, NotFound, ResourceLocked

from taskmq.base.threads.supervision import SupervisedThread
from taskmq.jobs.ids import random_fraction
from taskmq_celery.wire.broker.drivers.base import NotPermitted, prepared
from taskmq_celery.wire.broker.fetched import Fetched, json_message
from taskmq_celery.wire.messages import BrokerMessage

__all__ = ["MAX_PREFETCH", "AdminConnection", "close_quickly", "server_version"]

MAX_PREFETCH = 65_535
TIMEOUT = 10.0
"""Seconds to wait for an answer, or for another reader of a queue."""
BULK_CONSUMERS = 2
"""A reader has this many consumers once it reads more than one message."""
HEARTBEAT = 5
"""RabbitMQ takes back the messages of a reader that is silent for twice this many seconds."""
IDLE_TIMEOUT = 3.0
"""An idle connection sends no heartbeats, so it is closed after this many seconds."""
ALARM_GRACE = 2.0
"""Seconds to wait for the confirms of a batch that was sent just before an alarm."""
ALARM = "RabbitMQ blocks publishers during a memory or disk alarm"


class AdminConnection:
    """Connects on demand to the broker of ``template``. Refusals raise `NotPermitted`."""

    def __init__(self, template: Any) -> None:
        self._template = template
        self._lock = threading.RLock()
        self._connection: Any = None
        self._used_at = self._blocked_until = 0.0
        self._delivered: list[Any] = []

    @contextmanager
    def channel(self) -> Iterator[Any]:
        """A new channel. Closing it returns the messages that it holds."""
        with self._lock:
            try:
                channel = self._open_channel()
                channel.auto_decode = False
                try:
                    yield channel
                except (AccessRefused, NotFound, ResourceLocked):
                    channel.close()  # py-amqp has reopened it
                    raise
                channel.close()
            except AccessRefused as error:
                raise NotPermitted(error.reply_text) from error
            except (NotFound, ResourceLocked):
                raise
            except BaseException:
                self._disconnect()
                raise
            finally:
                self._used_at = time.monotonic()

    def _open_channel(self) -> Any:
        if self._connection is not None and not self._is_idle():
            with suppress(OSError, *self._connection.connection_errors):  # it may have been cut
                return self._connection.channel()
        self._disconnect()
        options = {
            **self._template.transport_options,
            "confirm_publish": False,
            "heartbeat": HEARTBEAT,
            "on_blocked": self._on_blocked,
        }
        connection = self._template.clone(heartbeat=HEARTBEAT, transport_options=options)
        connection.ensure_connection(
            max_retries=len(connection.alt), interval_start=0, interval_step=0
        )
        connection.connection.sock.settimeout(TIMEOUT)
        self._connection = connection
        SupervisedThread(self._close_when_idle, "taskmq-idle", (connection,)).start()
        return connection.channel()

    def _is_idle(self) -> bool:
        return time.monotonic() - self._used_at > IDLE_TIMEOUT

    def _close_when_idle(self, connection: Any) -> None:
        while self._connection is connection:
            time.sleep(0.5)
            with self._lock:
                if self._is_idle():
                    self.close()

    def _on_blocked(self, _reason: str) -> None:
        self._blocked_until = time.monotonic() + HEARTBEAT
        raise NotPermitted(ALARM)

    def _drain(self, timeout: float) -> None:
        self._connection.heartbeat_check()
        self._connection.drain_events(timeout=timeout)

    def declare(self, queue: str, arguments: Mapping[str, Any]) -> None:
        """Create a durable queue."""
        with self.channel() as channel:
            channel.queue_declare(queue, durable=True, auto_delete=False, arguments=arguments)

    def server_version(self) -> tuple[int, ...]:
        with self.channel():
            return server_version(self._connection)

    def depth(self, queue: str) -> int:
        """0 if the queue does not exist."""
        with suppress(NotFound, ResourceLocked), self.channel() as channel:
            return int(channel.queue_declare(queue, passive=True).message_count)
        return 0

    def delete(self, queue: str) -> None:
        with self.channel() as channel:
            channel.queue_delete(queue)

    def publish(self, queue: str, messages: Sequence[BrokerMessage]) -> list[bool]:
        """Returns for each message whether the queue has taken it. Raises ``NotFound``."""
        if time.monotonic() < self._blocked_until:
            raise NotPermitted(ALARM)
        unconfirmed: set[int] = set()
        refused: set[int] = set()
        returned: list[object] = []

        def confirm(tag: int, multiple: bool) -> set[int]:
            tags = unconfirmed.intersection(range(1 if multiple else tag, tag + 1))
            unconfirmed.difference_update(tags)
            return tags

        is_sent = False

        def send(channel: Any) -> None:
            nonlocal is_sent
            channel.events["basic_ack"].add(confirm)
            channel.events["basic_nack"].add(lambda *nack: refused.update(confirm(*nack)))
            channel.events["basic_return"].add(lambda *_: returned.append(queue))
            channel.confirm_select(nowait=True)
            # An alarm blocks a publish, which may then succeed after its timeout. So probe first
            # with a message that is routed nowhere.
            unconfirmed.add(1)
            channel.basic_publish(prepared(channel, json_message(None)), "", "")
            while unconfirmed:
                self._drain(TIMEOUT)
            for tag, message in enumerate(messages, 2):
                unconfirmed.add(tag)
                channel.basic_publish(prepared(channel, message), "", queue, mandatory=True)
            is_sent = True
            try:
                while unconfirmed:
                    self._drain(TIMEOUT)
            except NotPermitted:  # The server still confirms what it read before the alarm.
                with suppress(OSError):
                    while unconfirmed:
                        self._drain(ALARM_GRACE)
                raise

        try:
            with self.channel() as channel:
                send(channel)
        except NotPermitted:
            if unconfirmed or not is_sent:
                raise
        if returned:
            raise NotFound(f"no queue {queue!r}")
        return [tag not in refused for tag in range(2, len(messages) + 2)]

    @contextmanager
    def browse(
        self, queue: str, timeout: float = TIMEOUT, bulk_timeout: float = 0.0
    ) -> Iterator[list[Fetched]]:
        """Every message of a queue. Raises ``TimeoutError`` if other readers keep holding some.

        A reader stays a consumer while it holds messages, so a sole consumer has all of them.
        The wait may last ``bulk_timeout`` while another instance of this class reads many messages.
        """
        began = time.monotonic()
        deadline = began + timeout
        while time.monotonic() < deadline:
            with self.channel() as channel:
                raw = self._read_alone(channel, queue)
                if raw is not None:
                    messages = map(channel.message_to_python, raw)
                    yield [Fetched.from_kombu(queue, message, message) for message in messages]
                    self._delivered = []
                    return
                if bulk_timeout and _consumer_count(channel, queue) >= BULK_CONSUMERS:
                    deadline = min(time.monotonic() + timeout, began + bulk_timeout)
            time.sleep(0.01 + 0.09 * random_fraction())  # jitter
        raise TimeoutError(f"another client is reading the queue {queue!r}")

    def await_deliveries(self, total: int) -> None:
        """Wait briefly until `browse` has received this many messages. py-amqp warns of one that
        arrives while the channel closes."""
        with suppress(TimeoutError):
            while len(self._delivered) < total:
                self._drain(1.0)

    def _read_alone(self, channel: Any, queue: str) -> list[Any] | None:
        raw = self._delivered = []
        try:
            _, expected, readers = channel.queue_declare(queue, passive=True)
        except NotFound as error:
            if "no queue" in error.reply_text:
                return raw
            raise  # its node is down
        if readers or not expected:
            return None if readers else raw
        # Of two readers that arrive together, each takes one message, sees the other, and leaves.
        channel.basic_qos(0, 1, False)
        channel.basic_consume(queue, callback=raw.append)
        if _consumer_count(channel, queue) > 1:
            with suppress(TimeoutError):  # py-amqp warns of a message that arrives while it closes
                while not raw:
                    self._drain(0.1)
            return None
        if expected > 1:
            channel.basic_qos(0, MAX_PREFETCH if expected <= MAX_PREFETCH else 0, False)
            channel.basic_consume(queue, callback=raw.append)
        try:
            while len(raw) < expected:
                self._drain(2.0)
        except TimeoutError:  # messages have expired meanwhile, or the broker is slow
            _, ready, readers = channel.queue_declare(queue, passive=True)
            return None if ready or readers > min(expected, BULK_CONSUMERS) else raw
        return raw

    def _disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            with suppress(Exception):  # it may be broken in any way
                connection.collect()

    def close(self) -> None:
        with self._lock:
            connection, self._connection = self._connection, None
            if connection is not None:
                close_quickly(connection)


def _consumer_count(channel: Any, queue: str) -> int:
    return int(channel.queue_declare(queue, passive=True).consumer_count)


def server_version(connection: Any) -> tuple[int, ...]:
    """RabbitMQ's major and minor version; empty for another AMQP server."""
    server = connection.connection.server_properties
    text = server.get("version", "") if server.get("product") == "RabbitMQ" else ""
    return tuple(map(int, re.findall(r"\d+", text)[:2]))


def close_quickly(connection: Any, *channels: Any) -> None:
    """Close a kombu connection without waiting long for a broker that is gone."""
    with suppress(Exception):
        if connection.connected:
            connection.connection.sock.settimeout(5.0)
            for channel in filter(None, channels):
                channel.close()  # waits until its last acks are processed
            connection.connection.close()
    with suppress(Exception):
        connection.collect()
