"""The channel on which a worker receives task messages, and its prefetch limit.

A channel-wide limit is raised by one for each scheduled message. Quorum queues and RabbitMQ 4 only
have a fixed limit for each consumer, so there the consumer is replaced when its limit no longer
fits. The messages of the old one stay unacknowledged.
"""

from __future__ import annotations

import re
import time
import uuid
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import takewhile
from typing import Any

from amqp import spec
from amqp.exceptions import ChannelError, ConsumerCancelled

from taskmq.transport import MAX_BATCH_BYTES
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.broker.delayed_delivery import (
    DELIVERY_EXCHANGE,
    declare_delayed_delivery,
    original_route,
    uses_quorum_queues,
)
from taskmq_celery.wire.broker.drivers.base import Demand, logger
from taskmq_celery.wire.broker.fetched import Fetched

from .admin import MAX_PREFETCH
from .background import BATCH

__all__ = ["Handle", "TaskChannel"]

REDECLARE_INTERVAL = 2.0


@dataclass(eq=False)
class _Consumer:
    prefetch: int
    tag: str = field(default_factory=lambda: f"taskmq-{uuid.uuid4().hex}")
    unacked: set[Fetched] = field(default_factory=set)


@dataclass(slots=True)
class Handle:
    tag: int
    consumer: _Consumer | None
    """``None`` for a copy from a holding queue."""


class TaskChannel:
    """``expects_quorum``: a queue is a quorum queue, although the app does not declare it so."""

    def __init__(self, app: CeleryApp, connection: Any, *, expects_quorum: bool) -> None:
        self.app, self.connection = app, connection
        self.channel = connection.channel()
        self.channel.auto_decode = False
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
        has_quorum = uses_quorum_queues(self.app) or expects_quorum
        self._per_consumer = has_quorum or connection.qos_semantics_matches_spec
        if has_quorum:
            logger.info("Global QoS is disabled: the prefetch limit applies to each queue.")

    def subscribe(self, queues: Mapping[str, Any]) -> None:
        for name in self._consumers.keys() - queues.keys():
            self.channel.basic_cancel(self._consumers.pop(name).tag)
        self._cancelled = {name: at for name, at in self._cancelled.items() if name in queues}
        added = queues.keys() - self._queues.keys()
        self._queues = {name: queue.bind(self.channel) for name, queue in queues.items()}
        for name in added:
            self._queues[name].declare()
        if added and uses_quorum_queues(self.app):
            declare_delayed_delivery(self.app, self.connection)

    def fetch(self, demand: Demand) -> list[Fetched]:
        self._demand = demand
        self._redeclare()
        if self._per_consumer:
            self._limit_consumers(demand)
        else:
            self._limit_channel(demand)
        self._return_surplus()
        self.drain()
        arrived, self._arrived, self._arrived_bytes = self._arrived, [], 0
        return arrived

    def _return_surplus(self) -> None:
        surplus, self._surplus = self._surplus, []
        for tag in surplus:
            self._nack(tag)

    def drain(self) -> None:
        drain = self.channel.connection.drain_events
        with suppress(TimeoutError):
            while len(self._arrived) < BATCH and self._arrived_bytes < MAX_BATCH_BYTES:
                drain(timeout=0)

    def _set_qos(self, limit: int, is_global: bool) -> None:
        self._qos = limit, is_global
        self.channel.basic_qos(0, limit, is_global)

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
                    self.channel.basic_cancel(old.tag)
                    self._return_surplus()  # before later messages can overtake it
                    old = None
                self._set_qos(window, False)
                self._consume(name, window)
                if old is not None:
                    self.channel.basic_cancel(old.tag)

    def _needs_replacing(self, name: str, window: int, demand: Demand) -> bool:
        consumer = self._consumers[name]
        is_starved = demand.room > 0 and len(consumer.unacked) >= consumer.prefetch
        if self.arguments(name).get("x-single-active-consumer"):
            # Another worker may become the active one, so no task may be running here.
            return is_starved and not demand.active
        return consumer.prefetch > window or (is_starved and not self._arrived)

    def arguments(self, name: str) -> Mapping[str, Any]:
        return self.app.amqp.queues[name].queue_arguments or {}

    def _consume(self, name: str, prefetch: int) -> None:
        consumer = self._consumers[name] = _Consumer(prefetch)
        queue = self._queues[name]
        # Queue.consume takes no on_cancel in kombu 5.3.
        self.channel.basic_consume(
            queue=queue.name,
            consumer_tag=consumer.tag,
            no_ack=False,
            callback=partial(self._on_message, name, consumer),
            on_cancel=partial(self._on_cancel, name),
            arguments=queue.consumer_arguments,
        )

    def _on_cancel(self, name: str, tag: str) -> None:
        """Handle a cancelled consumer: the queue was deleted, its node is down, or (since RabbitMQ
        4.3) a message timed out.

        Only a timeout needs a new connection, which makes RabbitMQ redeliver the running tasks.
        """
        if self.server_version() >= (4, 3) and self.oldest_age():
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
        handle = Handle(raw.delivery_tag, consumer)
        fetched = Fetched.from_kombu(queue, self.channel.message_to_python(raw), handle)
        is_full = len(self._arrived) >= self._demand.minimum * len(self._queues)
        if is_full and self._arrived_bytes >= MAX_BATCH_BYTES and self.can_requeue(fetched):
            self._surplus.append(raw.delivery_tag)
        else:
            consumer.unacked.add(fetched)
            self._arrived.append(fetched)
            self._arrived_bytes += len(fetched.message.body)

    def server_version(self) -> tuple[int, ...]:
        """RabbitMQ's major and minor version; empty for another AMQP server."""
        server = self.channel.connection.server_properties
        text = server.get("version", "") if server.get("product") == "RabbitMQ" else ""
        return tuple(map(int, re.findall(r"\d+", text)[:2]))

    @property
    def has_arrivals(self) -> bool:
        return bool(self._arrived)

    def oldest_age(self) -> int:
        """Seconds for which the oldest message has been unsettled."""
        now = time.monotonic()
        return int(now - next(iter(self._open_tags.values()), now))

    def takes_more(self, name: str) -> bool:
        """Whether a message that is published to a queue now would be delivered at once."""
        if not (self._demand.room and name in self._consumers):
            return False
        return not self.channel.queue_declare(name, passive=True).message_count

    def can_requeue(self, fetched: Fetched) -> bool:
        is_limited = "x-delivery-limit" in self.arguments(fetched.queue)
        return not (is_limited or fetched.message.headers.get("x-delivery-count"))

    def ack(self, messages: Sequence[Fetched]) -> None:
        """Acknowledge messages, with a single command for the oldest contiguous run."""
        tags = {fetched.handle.tag for fetched in messages}
        oldest = list(takewhile(tags.__contains__, self._open_tags))
        if oldest:
            self.channel.basic_ack(oldest[-1], multiple=True)
        for tag in tags.difference(oldest):
            self.channel.basic_ack(tag)
        for fetched in messages:
            self._forget(fetched)

    def round_trip(self) -> None:
        """Wait until RabbitMQ has read the commands so far, since an ack has no reply."""
        self._set_qos(*self._qos)

    def requeue(self, fetched: Fetched) -> None:
        self._nack(fetched.handle.tag)
        self._forget(fetched)

    def _nack(self, tag: int) -> None:
        """Requeue with a nack, which since RabbitMQ 4.3 does not count towards a delivery limit as
        a reject does."""
        self.channel.send_method(spec.Basic.Nack, "Lbb", (tag, False, True))
        self._open_tags.pop(tag, None)

    def reject(self, fetched: Fetched, *, requeue: bool) -> None:
        self.channel.basic_reject(fetched.handle.tag, requeue)
        self._forget(fetched)

    def _forget(self, fetched: Fetched) -> None:
        self._open_tags.pop(fetched.handle.tag, None)
        fetched.handle.consumer.unacked.discard(fetched)
