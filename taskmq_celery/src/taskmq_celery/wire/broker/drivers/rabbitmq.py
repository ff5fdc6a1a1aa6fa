"""Consume from RabbitMQ.

*Prefetch.* A channel-wide limit is raised by one for each scheduled message. Quorum queues and
RabbitMQ 4 only have a fixed limit for each consumer, so there the consumer is replaced when its
limit no longer fits. The messages of the old one stay unacknowledged.

*consumer_timeout.* A message that is held for long is exchanged for a copy, fetched from a holding
queue of this connection. If the worker dies, the copy expires there and RabbitMQ dead-letters it
to the original queue.

*Crashes.* RabbitMQ does not know whether a redelivered message had started. Each further start
adds a message to a counter queue, which is deleted when the task ends.
"""

from __future__ import annotations

import hashlib
import re
import selectors
import socket
import time
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import takewhile
from typing import Any

from amqp.exceptions import AMQPError, AMQPNotImplementedError, MessageNacked, NotFound
from kombu.exceptions import OperationalError

from taskmq_celery.wire.broker.delayed_delivery import (
    DELIVERY_EXCHANGE,
    declare_delayed_delivery,
    is_quorum,
    original_route,
    uses_quorum_queues,
)
from taskmq_celery.wire.broker.fetched import Fetched, json_message
from taskmq_celery.wire.broker.options import seconds_option
from taskmq_celery.wire.messages import BrokerMessage

from .base import (
    BEAT_QUEUE,
    DEAD_QUEUE,
    REVOKED_QUEUE,
    REVOKED_TTL,
    Demand,
    Driver,
    NotPermitted,
    logger,
)
from .rabbitmq_admin import AdminConnection, close_quickly

__all__ = ["RabbitMQDriver"]

DEFAULT_CONSUMER_TIMEOUT = 1800.0
SOCKET_TIMEOUT = 30.0
MAX_PREFETCH = 65_535
BATCH = 500
DAY_MS = 86_400_000
HOLDING_TTL_MS = 15_000
OWN_QUEUES: dict[str, dict[str, int]] = {
    BEAT_QUEUE: {},
    DEAD_QUEUE: {},
    REVOKED_QUEUE: {"x-message-ttl": REVOKED_TTL * 1000, "x-max-length": 50_000},
}
ADMIN_ERRORS = (AMQPError, MessageNacked, OperationalError, OSError)
RESTRICTED = (
    "This RabbitMQ user cannot use queues named taskmq.* (%s). Without them, a task that runs "
    "longer than consumer_timeout is delivered again, a task that kills its worker is not capped, "
    "revocations reach running workers only, and dead letters are rejected instead of kept. Grant "
    r"configure, write and read on ^taskmq\. and write on amq.default."
)


@dataclass(eq=False)
class _Consumer:
    prefetch: int
    tag: str = field(default_factory=lambda: f"taskmq-{uuid.uuid4().hex}")
    unacked: set[Fetched] = field(default_factory=set)


@dataclass(slots=True)
class _Handle:
    tag: int
    consumer: _Consumer | None
    """``None`` for a copy from a holding queue."""
    counter: str | None = None


class RabbitMQDriver(Driver):
    """See the module."""

    revocation_interval = 2.0
    is_pushed = True

    def __init__(self, app: Any, connection: Any, learned: dict[str, Any]) -> None:
        super().__init__(app, connection, learned)
        self.admin = AdminConnection(connection)
        self._timeout = seconds_option(app.conf, "consumer_timeout", DEFAULT_CONSUMER_TIMEOUT)
        self._channel: Any = None
        self._queues: dict[str, Any] = {}
        self._consumers: dict[str, _Consumer] = {}
        self._arrived: list[Fetched] = []
        self._open_tags: dict[int, None] = {}
        """The channel's unsettled delivery tags, in ascending order."""
        self._holding: dict[str, str] = {}
        self._copies: set[Fetched] = set()
        self._channel_limit: int | None = None
        self._admin_retry_at = 0.0

    # -- consuming

    def _open(self) -> None:
        connection = self.connection
        connection.connection.sock.settimeout(SOCKET_TIMEOUT)
        self._channel = connection.channel()
        self._channel.auto_decode = False
        self._wake_reader, self._wake_writer = socket.socketpair()
        self._wake_writer.setblocking(False)
        self._selector = selectors.DefaultSelector()
        for source in (self._wake_reader, connection.connection.sock):
            self._selector.register(source, selectors.EVENT_READ)
        has_quorum = uses_quorum_queues(self.app) or "quorum" in self.learned
        self._per_consumer = has_quorum or connection.qos_semantics_matches_spec
        if has_quorum:
            logger.info("Global QoS is disabled: the prefetch limit applies to each queue.")

    def subscribe(self, queues: Mapping[str, Any]) -> None:
        if self._channel is None:
            self._open()
        for name in self._consumers.keys() - queues.keys():
            self._channel.basic_cancel(self._consumers.pop(name).tag)
        added = queues.keys() - self._queues.keys()
        self._queues = {name: queue.bind(self._channel) for name, queue in queues.items()}
        for name in added:
            self._queues[name].declare()
        if added and uses_quorum_queues(self.app):
            declare_delayed_delivery(self.app, self.connection)

    def fetch(self, demand: Demand) -> list[Fetched]:
        if self._per_consumer:
            self._limit_consumers(demand)
        else:
            self._limit_channel(demand)
        drain = self._channel.connection.drain_events
        with suppress(TimeoutError):
            while len(self._arrived) < BATCH:
                drain(timeout=0)
        arrived, self._arrived = self._arrived, []
        return arrived

    def _limit_channel(self, demand: Demand) -> None:
        # Copies from a holding queue do not count towards RabbitMQ's limit.
        limit = max(1, demand.unacked - len(self._copies) + demand.window - demand.active)
        if limit > MAX_PREFETCH:
            limit = 0 if demand.room else MAX_PREFETCH
        if limit != self._channel_limit:
            self._channel.basic_qos(0, limit, True)
            self._channel_limit = limit
        for name in self._queues:
            if name not in self._consumers:
                self._consume(name, 0)

    def _limit_consumers(self, demand: Demand) -> None:
        window = min(demand.window, MAX_PREFETCH)
        for name in self._queues:
            old = self._consumers.get(name)
            if old is None or self._needs_replacing(name, window, demand):
                self._channel.basic_qos(0, window, False)
                self._consume(name, window)  # first, or an auto-delete queue would go
                if old is not None:
                    self._channel.basic_cancel(old.tag)

    def _needs_replacing(self, name: str, window: int, demand: Demand) -> bool:
        consumer = self._consumers[name]
        is_starved = demand.room > 0 and len(consumer.unacked) >= consumer.prefetch
        if (self._queues[name].queue_arguments or {}).get("x-single-active-consumer"):
            # Another worker may become the active one, so no task may be running here.
            return is_starved and not demand.active
        return consumer.prefetch > window or (is_starved and not self._arrived)

    def _consume(self, name: str, prefetch: int) -> None:
        consumer = self._consumers[name] = _Consumer(prefetch)
        callback = partial(self._on_message, name, consumer)
        self._queues[name].consume(consumer.tag, callback, no_ack=False)

    def _on_message(self, queue: str, consumer: _Consumer, raw: Any) -> None:
        info = raw.delivery_info
        if info["exchange"] == DELIVERY_EXCHANGE:  # a retry takes the original route
            info["exchange"], info["routing_key"] = original_route(self.app.amqp.queues[queue])
        self._open_tags[raw.delivery_tag] = None
        handle = _Handle(raw.delivery_tag, consumer)
        fetched = Fetched.from_kombu(queue, self._channel.message_to_python(raw), handle)
        consumer.unacked.add(fetched)
        self._arrived.append(fetched)

    def wait(self, timeout: float) -> None:
        for key, _ in self._selector.select(0 if self._arrived else timeout):
            if key.fileobj is self._wake_reader:
                self._wake_reader.recv(4096)

    def wake(self) -> None:
        if self._channel is not None:
            with suppress(OSError):
                self._wake_writer.send(b"!")

    def can_recover(self, error: Exception) -> bool:
        if isinstance(error, AMQPNotImplementedError):  # a quorum queue, by the vhost's default
            self.learned["quorum"] = True
        elif timeout := re.search(r"Timeout value used: (\d+) ms", str(error)):
            seconds = self.learned["consumer_timeout"] = int(timeout[1]) / 1000
            logger.warning(
                "RabbitMQ took messages back after its consumer_timeout of %g s. This worker "
                "renews them earlier from now on. To do so from the start, set "
                "broker_transport_options={'consumer_timeout': %g}.",
                *(seconds, seconds),
            )
            return True
        transient = (
            MessageNacked,
            NotFound,
            OperationalError,
        )  # NotFound: the queue's node is down
        return isinstance(error, transient) or super().can_recover(error)

    # -- holding

    def keep_alive(self, held: Sequence[Fetched]) -> list[Fetched]:
        self.connection.heartbeat_check(self.app.conf.broker_heartbeat_checkrate)
        self.admin.close_if_idle()
        now, unrenewed = time.monotonic(), []
        for name in {fetched.queue for fetched in held}:
            before = now - self._timeout_of(name) / 3
            due = [one for one in held if one.renewed_at < before and one.queue == name][:BATCH]
            if due and not self._renew(name, due):
                unrenewed += due
        return unrenewed

    def _timeout_of(self, name: str) -> float:
        own = (self.app.amqp.queues[name].queue_arguments or {}).get("x-consumer-timeout")
        known = own / 1000 if own else self._timeout
        return float(min(known, self.learned.get("consumer_timeout", DAY_MS / 1000)))

    def _renew(self, name: str, due: Sequence[Fetched]) -> bool:
        holding = self._holding.setdefault(name, f"taskmq.held.{uuid.uuid4().hex}")
        originals = {uuid.uuid4().hex: fetched for fetched in due}
        if not self._publish_copies(name, holding, originals):
            return False
        while originals and (raw := self._channel.basic_get(holding)) is not None:
            copy = Fetched.from_kombu(name, self._channel.message_to_python(raw), None)
            fetched = originals.pop(copy.notes.get("id", ""), None)
            if fetched is None:  # left by an attempt that failed
                self._channel.basic_reject(raw.delivery_tag, requeue=False)
                continue
            handle = fetched.handle
            self._open_tags[raw.delivery_tag] = None
            self._channel.basic_ack(handle.tag)
            self._open_tags.pop(handle.tag, None)
            if handle.consumer is not None:
                handle.consumer.unacked.discard(fetched)
            handle.tag, handle.consumer = raw.delivery_tag, None
            self._copies.add(fetched)
            fetched.renewed_at = time.monotonic()
        return True

    def _publish_copies(self, name: str, holding: str, originals: Mapping[str, Fetched]) -> bool:
        arguments = {
            "x-message-ttl": HOLDING_TTL_MS,
            "x-expires": DAY_MS,
            "x-dead-letter-exchange": "",
            "x-dead-letter-routing-key": name,
        }
        if is_quorum(self.app.amqp.queues[name]):
            arguments["x-queue-type"] = "quorum"
            arguments["x-overflow"] = "reject-publish"
            arguments["x-dead-letter-strategy"] = "at-least-once"
        with self._optional() as is_available:
            if is_available:
                self.admin.declare(holding, arguments)
                copies = [one.copy(id=key, redelivered=True) for key, one in originals.items()]
                self.admin.publish(holding, copies)
                return True
        return False

    @contextmanager
    def _optional(self) -> Iterator[bool]:
        """Bookkeeping whose failure must not stop consumption. Yields whether to try it."""
        try:
            yield time.monotonic() >= self._admin_retry_at
        except NotPermitted as error:
            self._admin_retry_at = time.monotonic() + 600
            self.warn_once(RESTRICTED, error)
        except ADMIN_ERRORS as error:
            self._admin_retry_at = time.monotonic() + 60
            logger.warning("Cannot use the taskmq.* queues, trying again in a minute: %r", error)

    # -- settling

    def ack(self, messages: Sequence[Fetched]) -> None:
        """One command acknowledges those that no other unsettled message precedes."""
        tags = {fetched.handle.tag for fetched in messages}
        oldest = list(takewhile(tags.__contains__, self._open_tags))
        if oldest:
            self._channel.basic_ack(oldest[-1], multiple=True)
        for tag in tags.difference(oldest):
            self._channel.basic_ack(tag)
        for fetched in messages:
            self._forget(fetched)

    def ack_before_start(self, messages: Sequence[Fetched]) -> None:
        self.ack(messages)
        # An ack has no answer. This command changes nothing, and has one.
        self._channel.basic_qos(0, 0, False)
        self.wake()

    def requeue(self, messages: Sequence[Fetched]) -> None:
        for fetched in messages:
            # A holding queue dead-letters to the original queue.
            self._channel.basic_reject(fetched.handle.tag, fetched.handle.consumer is not None)
            self._forget(fetched)

    def reject(self, fetched: Fetched) -> None:
        if fetched.handle.consumer is None:  # only its own queue knows the dead-letter exchange
            headers = {k: v for k, v in fetched.message.headers.items() if k != "x-death"}
            fetched.message = fetched.message._replace(headers=headers)
            self.republish(fetched, rejected=True)
        else:
            self._channel.basic_reject(fetched.handle.tag, requeue=False)
            self._forget(fetched)

    def republish(self, fetched: Fetched, **notes: Any) -> None:
        try:
            super().republish(fetched, **notes)
        except (NotPermitted, MessageNacked):
            self.requeue([fetched])

    def _forget(self, fetched: Fetched) -> None:
        handle = fetched.handle
        self._open_tags.pop(handle.tag, None)
        if handle.consumer is not None:
            handle.consumer.unacked.discard(fetched)
        self._copies.discard(fetched)
        if handle.counter is not None:
            with self._optional() as is_available:
                if is_available:
                    self.admin.delete(handle.counter)

    def crashes(self, fetched: Fetched) -> int:
        with self._optional() as is_available:
            if is_available:
                return 1 + (self.admin.depth(_counter_of(fetched)) or 0)
        return 1

    def record_start(self, fetched: Fetched) -> None:
        with self._optional() as is_available:
            if is_available:
                counter = fetched.handle.counter = _counter_of(fetched)
                self.admin.declare(counter, {"x-expires": DAY_MS})
                self.admin.publish(counter, [json_message(time.time())])

    # -- administration

    def put(self, queue: str, message: BrokerMessage) -> None:
        if self.admin.depth(queue) is None:
            if queue in OWN_QUEUES:
                self.admin.declare(queue, OWN_QUEUES[queue])
            else:
                with self.admin.channel() as channel:
                    self.app.amqp.queues[queue].bind(channel).declare()
        self.admin.publish(queue, [message])

    def browse(self, queue: str) -> AbstractContextManager[list[Fetched]]:
        return self.admin.browse(queue)

    def remove(self, fetched: Fetched) -> None:
        fetched.handle.ack()

    def depth(self, queue: str) -> int:
        return self.admin.depth(queue) or 0

    def purge(self, queue: str) -> int:
        with suppress(NotFound), self.app.connection_for_write() as connection:
            return int(connection.default_channel.queue_purge(queue) or 0)
        return 0

    def has_exchange(self, name: str) -> bool:
        with suppress(NotFound), self.admin.channel() as channel:
            channel.exchange_declare(name, "direct", passive=True)
            return True
        return False

    def risks(self) -> list[str]:
        try:
            with self.admin.lock(f"taskmq.check.{uuid.uuid4().hex}"):
                return []
        except NotPermitted as error:
            self.learned[RESTRICTED] = True
            return [RESTRICTED % error]

    def findings(self) -> list[str]:
        found, options = self.risks(), self.app.conf.broker_transport_options or {}
        if not options.get("confirm_publish"):
            found.append(
                "Only workers wait for publisher confirms. As with Celery, other producers can "
                "lose a task when RabbitMQ fails: set the transport option confirm_publish."
            )
        if "consumer_timeout" not in options:
            found.append(
                "Workers renew long tasks and ETA tasks every 10 minutes. If the server's "
                "consumer_timeout is shorter, set the transport option of that name (seconds)."
            )
        return found

    def close(self) -> None:
        self.admin.close()
        close_quickly(self.connection, self._channel)
        if self._channel is not None:
            self._selector.close()
            self._wake_reader.close()
            self._wake_writer.close()


def _counter_of(fetched: Fetched) -> str:
    headers = fetched.message.headers
    identity = repr((fetched.queue, headers.get("id"), headers.get("retries"))).encode()
    return f"taskmq.starts.{hashlib.sha256(identity + fetched.message.body).hexdigest()[:32]}"
