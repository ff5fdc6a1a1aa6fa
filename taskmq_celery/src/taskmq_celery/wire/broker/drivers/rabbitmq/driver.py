"""The connection that holds a worker's messages.

A channel-wide prefetch limit is raised by one for each scheduled message. Quorum queues and
RabbitMQ 4 only have a fixed limit for each consumer, so there the consumer is replaced when its
limit no longer fits. The messages of the old one stay unacknowledged.
"""

from __future__ import annotations

import re
import selectors
import socket
import time
import uuid
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import takewhile
from typing import Any

from amqp import spec
from amqp.exceptions import AMQPNotImplementedError, ChannelError, ConsumerCancelled, NotFound
from kombu.exceptions import OperationalError

from taskmq.transport import MAX_BATCH_BYTES
from taskmq_celery.wire.broker.delayed_delivery import (
    DELIVERY_EXCHANGE,
    declare_delayed_delivery,
    is_quorum,
    original_route,
    uses_quorum_queues,
)
from taskmq_celery.wire.broker.drivers.base import (
    Demand,
    Driver,
    NotPermitted,
    OnSent,
    logger,
)
from taskmq_celery.wire.broker.fetched import Fetched
from taskmq_celery.wire.messages import BrokerMessage

from .admin import MAX_PREFETCH, AdminConnection, close_quickly
from .background import BATCH, Background
from .consumer_timeout import ConsumerTimeout
from .holding import HoldingQueues
from .publisher import Publisher
from .start_log import StartLog

__all__ = ["RabbitMQDriver"]

RENEW_AFTER, GIVE_UP_AFTER = 1 / 3, 5 / 6
"""Shares of the consumer timeout."""
SOCKET_TIMEOUT = 30.0
LEAVE_TIMEOUT = 8.0
REDECLARE_INTERVAL = 2.0
RESTRICTED = (
    "This RabbitMQ user cannot use queues named taskmq.* (%s). Without them, a long task is "
    "acknowledged shortly before consumer_timeout, a task that kills its worker is not capped, "
    "revocations reach running workers only, and dead letters are rejected instead of kept. Grant "
    r"configure, write and read on ^taskmq\. and write on amq.default."
)
NOT_COUNTED = "Cannot count the starts of redelivered tasks at present, so they run uncounted: %s"
NOT_RENEWED = "Cannot renew the messages of long tasks at present: %s"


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


class RabbitMQDriver(Driver):
    """See the module."""

    revocation_interval = 2.0
    is_pushed = True

    def __init__(self, app: Any, connection: Any, learned: dict[str, Any]) -> None:
        super().__init__(app, connection, learned)
        # A publisher that an alarm has blocked could not return the messages that it has read.
        self._reader, self._writer = AdminConnection(connection), AdminConnection(connection)
        self._background = Background(self.wake)
        self._publisher = Publisher(self._writer, self._background, app.amqp.queues.__getitem__)
        self._starts = StartLog(
            self._background,
            self._reader,
            self._publisher.publish,
            partial(self.warn_once, NOT_COUNTED),
            learned.setdefault("starts", set()),
        )
        self._holding = HoldingQueues(
            connection,
            self._background,
            self._writer,
            self._on_copy,
            partial(self.warn_once, NOT_RENEWED),
        )
        self._timeout: ConsumerTimeout = learned.setdefault("timeout", ConsumerTimeout(app))
        self._channel: Any = None
        self._queues: dict[str, Any] = {}
        self._consumers: dict[str, _Consumer] = {}
        self._cancelled: dict[str, float] = {}
        """The queues whose consumer RabbitMQ has cancelled, and when to declare them again."""
        self._demand = Demand(0, 0, 0, 0)
        self._qos = 0, False
        self._arrived: list[Fetched] = []
        self._arrived_bytes = 0
        self._surplus: list[int] = []
        """Tags of messages that were not kept, because too many bytes arrived at once."""
        self._open_tags: dict[int, float] = {}
        """When each of the channel's unsettled delivery tags arrived, in ascending order."""

    # -- consuming

    def _open(self) -> None:
        connection = self.connection
        silence = 2 * connection.connection.heartbeat or SOCKET_TIMEOUT
        connection.connection.sock.settimeout(min(silence, SOCKET_TIMEOUT))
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
        self._cancelled = {name: at for name, at in self._cancelled.items() if name in queues}
        added = queues.keys() - self._queues.keys()
        self._queues = {name: queue.bind(self._channel) for name, queue in queues.items()}
        for name in added:
            self._queues[name].declare()
        if added and uses_quorum_queues(self.app):
            declare_delayed_delivery(self.app, self.connection)

    def fetch(self, demand: Demand) -> list[Fetched]:
        self._demand = demand
        self._background.run_callbacks()
        self._publisher.send_batch()
        self._redeclare()
        if self._per_consumer:
            self._limit_consumers(demand)
        else:
            self._limit_channel(demand)
        self._return_surplus()
        self._drain()
        arrived, self._arrived, self._arrived_bytes = self._arrived, [], 0
        return arrived

    def _return_surplus(self) -> None:
        surplus, self._surplus = self._surplus, []
        for tag in surplus:
            self._nack(tag)

    def _drain(self) -> None:
        drain = self._channel.connection.drain_events
        with suppress(TimeoutError):
            while len(self._arrived) < BATCH and self._arrived_bytes < MAX_BATCH_BYTES:
                drain(timeout=0)

    def _set_qos(self, limit: int, is_global: bool) -> None:
        self._qos = limit, is_global
        self._channel.basic_qos(0, limit, is_global)

    def _limit_channel(self, demand: Demand) -> None:
        # Messages whose copies are being published count for RabbitMQ, but not for the worker.
        unacked = len(self._open_tags) - len(self._arrived) - len(self._surplus)
        limit = max(1, min(unacked, demand.unacked + BATCH) + demand.window - demand.active)
        if limit > MAX_PREFETCH:
            limit = 0 if demand.room else MAX_PREFETCH
        if (limit, True) != self._qos:
            self._set_qos(limit, True)
        for name in self._queues:
            if name not in self._consumers and name not in self._cancelled:
                self._consume(name, 0)

    def _limit_consumers(self, demand: Demand) -> None:
        window = min(demand.window, MAX_PREFETCH)
        for name in self._queues.keys() - self._cancelled.keys():
            old = self._consumers.get(name)
            if old is None or self._needs_replacing(name, window, demand):
                if old and old.prefetch > window and not self._queues[name].auto_delete:
                    self._channel.basic_cancel(old.tag)
                    self._return_surplus()  # before later messages can overtake it
                    old = None
                self._set_qos(window, False)
                self._consume(name, window)
                if old is not None:
                    self._channel.basic_cancel(old.tag)

    def _needs_replacing(self, name: str, window: int, demand: Demand) -> bool:
        consumer = self._consumers[name]
        is_starved = demand.room > 0 and len(consumer.unacked) >= consumer.prefetch
        if self._arguments(name).get("x-single-active-consumer"):
            # Another worker may become the active one, so no task may be running here.
            return is_starved and not demand.active
        return consumer.prefetch > window or (is_starved and not self._arrived)

    def _arguments(self, name: str) -> Mapping[str, Any]:
        return self.app.amqp.queues[name].queue_arguments or {}

    def _consume(self, name: str, prefetch: int) -> None:
        consumer = self._consumers[name] = _Consumer(prefetch)
        callback = partial(self._on_message, name, consumer)
        on_cancel = partial(self._on_cancel, name)
        self._queues[name].consume(consumer.tag, callback, no_ack=False, on_cancel=on_cancel)

    def _on_cancel(self, name: str, tag: str) -> None:
        """The queue was deleted, its node is down, or since RabbitMQ 4.3 a message timed out.

        Only the last needs a new connection, which makes RabbitMQ deliver running tasks again.
        """
        if self._version() >= (4, 3) and self._oldest_age():
            raise ConsumerCancelled(tag, spec.Basic.Cancel)
        logger.warning("RabbitMQ has cancelled the consumer of queue %r: declaring it again.", name)
        self._consumers.pop(name, None)
        self._cancelled[name] = 0.0

    def _redeclare(self) -> None:
        for name in [name for name, at in self._cancelled.items() if at < time.monotonic()]:
            self._cancelled[name] = time.monotonic() + REDECLARE_INTERVAL
            with self.connection.channel() as channel, suppress(ChannelError):
                self.app.amqp.queues[name].bind(channel).declare()
                del self._cancelled[name]

    def _on_message(self, queue: str, consumer: _Consumer, raw: Any) -> None:
        info = raw.delivery_info
        if info["exchange"] == DELIVERY_EXCHANGE:  # a retry takes the original route
            info["exchange"], info["routing_key"] = original_route(self.app.amqp.queues[queue])
        self._open_tags[raw.delivery_tag] = time.monotonic()
        handle = _Handle(raw.delivery_tag, consumer)
        fetched = Fetched.from_kombu(queue, self._channel.message_to_python(raw), handle)
        is_full = len(self._arrived) >= self._demand.minimum * len(self._queues)
        if is_full and self._arrived_bytes >= MAX_BATCH_BYTES and self.can_requeue(fetched):
            self._surplus.append(raw.delivery_tag)
        else:
            consumer.unacked.add(fetched)
            self._arrived.append(fetched)
            self._arrived_bytes += len(fetched.message.body)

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
        elif self._timeout.learn(error, self._oldest_age()):
            return True
        transient = NotFound, OperationalError  # NotFound: the queue's node is down
        return isinstance(error, transient) or super().can_recover(error)

    def _oldest_age(self) -> int:
        times = [*self._open_tags.values(), *(one.renewed_at for one in self._holding.held)]
        return int(time.monotonic() - min(times)) if times else 0

    def _version(self) -> tuple[int, ...]:
        """Empty for another AMQP server."""
        server = self._channel.connection.server_properties
        text = server.get("version", "") if server.get("product") == "RabbitMQ" else ""
        return tuple(map(int, re.findall(r"\d+", text)[:2]))

    # -- holding

    def keep_alive(self, held: Sequence[Fetched]) -> list[Fetched]:
        self.connection.heartbeat_check(self.app.conf.broker_heartbeat_checkrate)
        self._starts.prune_if_idle()
        expiring = []
        for name in {fetched.queue for fetched in held}:
            before = time.monotonic() - self._timeout.of(name) * RENEW_AFTER
            if due := [one for one in held if one.renewed_at < before and one.queue == name]:
                expiring += self._renew(name, due)
        return expiring

    def _renew(self, name: str, due: list[Fetched]) -> list[Fetched]:
        """Returns the messages to `republish`, and the running ones that cannot be renewed.

        Copies of waiting tasks go through their own queue if they would come straight back.
        A requeue is the last resort: it is subject to the queue's TTL and delivery limit.
        """
        overdue = [fetched for fetched in due if self._is_overdue(fetched)]
        if self._background.pending or self._publisher.waiting:
            return overdue
        # From a holding queue, a message returns minutes late if its own queue is full by then.
        to_hold = [one for one in due if one.is_running or one in self._holding.held]
        waiting = [one for one in due if not (one.is_running or one in self._holding.held)]
        if not waiting or self._is_bounded(name):
            direct = []
        elif self._demand.room and name in self._consumers and not self._backlog(name):
            direct = waiting[:BATCH]
        else:
            direct, to_hold = [], to_hold + waiting
        if to_hold and self._version() >= (3, 10) and RESTRICTED not in self.learned:
            self._holding.renew(name, to_hold)
        return overdue + direct

    def _is_bounded(self, name: str) -> bool:
        is_declared = "reject-publish" in str(self._arguments(name).get("x-overflow"))
        return is_declared or name in self._publisher.were_full

    def _is_overdue(self, fetched: Fetched) -> bool:
        age = time.monotonic() - fetched.renewed_at
        return age > self._timeout.of(fetched.queue) * GIVE_UP_AFTER

    def _backlog(self, name: str) -> int:
        return int(self._channel.queue_declare(name, passive=True).message_count)

    def _on_copy(self, fetched: Fetched, tag: int) -> None:
        self._ack([fetched])
        fetched.handle, fetched.renewed_at = _Handle(tag, None), time.monotonic()

    # -- settling

    def ack(self, messages: Sequence[Fetched]) -> None:
        self._ack(messages)
        for fetched in messages:
            self._starts.end(fetched)

    def _ack(self, messages: Sequence[Fetched]) -> None:
        """One command acknowledges those that no other unsettled message precedes."""
        tags = {fetched.handle.tag for fetched in messages if fetched.handle.consumer}
        oldest = list(takewhile(tags.__contains__, self._open_tags))
        if oldest:
            self._channel.basic_ack(oldest[-1], multiple=True)
        for tag in tags.difference(oldest):
            self._channel.basic_ack(tag)
        for fetched in messages:
            if fetched.handle.consumer is None:
                self._holding.channel.basic_ack(fetched.handle.tag)
            self._forget(fetched)

    def ack_before_start(self, messages: Sequence[Fetched]) -> None:
        self.ack(messages)
        # An ack has no answer. These commands change nothing, and have one.
        self._set_qos(*self._qos)
        if any(fetched.handle.consumer is None for fetched in messages):
            self._holding.channel.basic_qos(0, MAX_PREFETCH, False)
        self.wake()

    def can_requeue(self, fetched: Fetched) -> bool:
        is_limited = "x-delivery-limit" in self._arguments(fetched.queue)
        is_counted = is_limited or fetched.message.headers.get("x-delivery-count")
        return not is_counted and fetched.handle.consumer is not None

    def requeue(self, messages: Sequence[Fetched]) -> None:
        for fetched in messages:
            if fetched.handle.consumer is None:
                self._replace(fetched, redelivered=True)
            else:
                self._return(fetched)

    def _return(self, fetched: Fetched) -> None:
        if fetched.handle.consumer is None:
            self._holding.dead_letter(fetched.handle.tag)
        else:
            self._nack(fetched.handle.tag)
        self._forget(fetched)

    def _nack(self, tag: int) -> None:
        """Since RabbitMQ 4.3 this does not count towards a delivery limit, unlike a reject."""
        self._channel.send_method(spec.Basic.Nack, "Lbb", (tag, False, True))
        self._open_tags.pop(tag, None)

    def retry(self, fetched: Fetched) -> None:
        requeue = partial(self._reject, fetched, requeue=True)
        if self._starts.end(fetched):  # the next worker must not take this run for a crash
            self._starts.prune(then=requeue)
        else:
            requeue()

    def reject(self, fetched: Fetched) -> None:
        self._starts.end(fetched)
        self._reject(fetched, requeue=False)

    def _reject(self, fetched: Fetched, *, requeue: bool) -> None:
        if fetched.handle.consumer is not None:
            self._channel.basic_reject(fetched.handle.tag, requeue)
            self._forget(fetched)
        elif requeue:
            self._replace(fetched, redelivered=True)
        else:  # only its own queue knows the dead-letter exchange
            headers = {k: v for k, v in fetched.message.headers.items() if k != "x-death"}
            fetched.message = fetched.message._replace(headers=headers)
            self._replace(fetched, rejected=True)

    def republish(self, fetched: Fetched, **notes: Any) -> None:
        is_classic = not is_quorum(self.app.amqp.queues[fetched.queue])
        if is_classic and self._is_overdue(fetched) and self.can_requeue(fetched):
            self.requeue([fetched])  # it keeps its place before the backlog
        else:
            self._replace(fetched, **notes)

    def _replace(self, fetched: Fetched, **notes: Any) -> None:
        def settle(error: Exception | None) -> None:
            if error is None:
                self._ack([fetched])
            else:
                self._return(fetched)

        self._holding.cancel(fetched)
        self.send(fetched.queue, fetched.copy(**notes), settle)

    def _forget(self, fetched: Fetched) -> None:
        handle = fetched.handle
        if handle.consumer is not None:
            self._open_tags.pop(handle.tag, None)
            handle.consumer.unacked.discard(fetched)
        self._holding.cancel(fetched)
        self._holding.held.discard(fetched)

    # -- counting crashes

    def load_crashes(self, fetched: Fetched) -> bool:
        return RESTRICTED in self.learned or self._starts.load(fetched)

    def crashes(self, fetched: Fetched) -> int:
        return 1 + self._starts.count(fetched)

    def record_start(self, fetched: Fetched) -> None:
        if RESTRICTED not in self.learned:
            self._starts.add(fetched)

    def save_starts(self) -> bool:
        return self._starts.save()

    # -- publishing

    def send(self, queue: str, message: BrokerMessage, then: OnSent) -> None:
        self._publisher.waiting[queue].append((message, then))
        self.wake()

    def put(self, queue: str, message: BrokerMessage) -> None:
        if error := self._publisher.publish(queue, [message])[0]:
            raise error

    # -- administration

    def browse(self, queue: str) -> AbstractContextManager[list[Fetched]]:
        return self._reader.browse(queue)

    def remove(self, fetched: Fetched) -> None:
        fetched.handle.ack()

    def depth(self, queue: str) -> int:
        return self._reader.depth(queue) or 0

    def purge(self, queue: str) -> int:
        with suppress(NotFound), self.app.connection_for_write() as connection:
            return int(connection.default_channel.queue_purge(queue) or 0)
        return 0

    def has_exchange(self, name: str) -> bool:
        with suppress(NotFound), self._reader.channel() as channel:
            channel.exchange_declare(name, "direct", passive=True)
            return True
        return False

    def risks(self) -> list[str]:
        try:
            self._reader.delete("taskmq.check")  # it does not exist
        except NotPermitted as error:
            self.learned[RESTRICTED] = True
            return [RESTRICTED % error]
        except (OSError, OperationalError, *self.connection.connection_errors) as error:
            return [f"Cannot open a second connection to RabbitMQ, for taskmq.* queues: {error}"]
        return []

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

    def leave(self) -> None:
        """Finish publishing. A batch that is under way is awaited, or its tasks could run twice."""
        self._starts.prune()
        deadline = time.monotonic() + LEAVE_TIMEOUT
        while self._background.pending or (self._publisher.waiting and time.monotonic() < deadline):
            self._publisher.send_batch()
            self.wait(0.1)
            self.connection.heartbeat_check()
            self._drain()
            self._background.run_callbacks()
        self._holding.delete_if_empty()

    def close(self) -> None:
        close_quickly(self.connection, self._channel, self._holding.channel)
        self._background.close()
        if not self._background.pending:  # otherwise they close when they are idle
            self._reader.close()
            self._writer.close()
        if self._channel is not None:
            self._selector.close()
            self._wake_reader.close()
            self._wake_writer.close()
