"""A worker's consumers on its task queues, and their prefetch limit.

A channel-wide limit is raised by one for each scheduled message. Quorum queues and RabbitMQ 4 only
have a fixed limit for each consumer, so there the consumer is replaced when its limit no longer
fits. The messages of the old one stay unacknowledged.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from copy import copy
from functools import partial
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

from .admin import MAX_PREFETCH, server_version
from .background import BATCH
from .channel import Channel, Handle
from .consumer_timeout import timed_out_channel
from .queue_arguments import (
    argument,
    can_requeue,
    drops_returned,
    has_single_consumer,
    needs_consumer,
)
from .replaced_consumers import Consumer, ReplacedConsumers

__all__ = ["Consumers"]

REDECLARE_INTERVAL = 2.0
CANCELLED = "RabbitMQ has cancelled the consumer of queue %r: declaring it again."
MAY_EXPIRE = (
    "The quorum queue %r has no consumer while its workers are full of long tasks, so an `expires` "
    "policy would delete it with its tasks. If it has one, make that policy longer than your "
    "longest task."
)
TOUCH_INTERVAL = 2.0
"""Seconds between two declarations of a paused queue, which keep a classic one from expiring."""


class Consumers:
    """``expects_quorum``: a queue is a quorum queue, although the app does not declare it so."""

    def __init__(self, app: CeleryApp, connection: Any, *, expects_quorum: bool) -> None:
        self.app, self.connection = app, connection
        self.channel = Channel(connection)
        self.queues: Mapping[str, Any] = {}
        self._consumers: dict[str, Consumer] = {}
        self._superseded: list[Consumer] = []
        """The consumers to cancel once their successors have started."""
        self._replaced = ReplacedConsumers(self._register_again)
        self._expects_quorum = expects_quorum
        self._probed: dict[str, bool] = {}
        self._cancelled: dict[str, float] = {}
        """The queues whose consumer RabbitMQ has cancelled, and when to declare them again."""
        self._touch_at = 0.0
        self._warned: set[str] = set()
        self._demand = Demand(0, 0, 0, 0)
        self._arrived: list[Fetched] = []
        self._arrived_bytes = 0
        self._surplus: list[Handle] = []
        """Messages that were not kept, because too many bytes arrived at once."""
        has_quorum = uses_quorum_queues(self.app) or expects_quorum
        self._per_consumer = has_quorum or connection.qos_semantics_matches_spec
        if has_quorum:
            logger.info("Global QoS is disabled: the prefetch limit applies to each queue.")

    def subscribe(self, queues: Mapping[str, Any]) -> None:
        for name in self._consumers.keys() - queues.keys():
            self._cancel(self._consumers.pop(name))
        self._cancelled = {name: at for name, at in self._cancelled.items() if name in queues}
        added = queues.keys() - self.queues.keys()
        for name in added:
            queues[name].bind(self.channel.amqp).declare()
        if added and uses_quorum_queues(self.app):
            declare_delayed_delivery(self.app, self.connection)
        self.queues = queues

    def change_channel(self) -> None:
        """Receive further messages on a new channel."""
        self.channel = Channel(self.connection)
        self._superseded += self._consumers.values()
        self._consumers = {}

    def forget(self, closed: Channel) -> None:
        """RabbitMQ has taken back the messages of a channel."""
        if closed is self.channel:
            self.change_channel()
            self._cancelled = dict.fromkeys(self.queues, 0.0)  # one may have been deleted
        self._superseded = [each for each in self._superseded if each.channel is not closed]
        self._arrived = [each for each in self._arrived if each.handle.channel is not closed]

    # -- limits

    def limit(self, demand: Demand, long_running: Collection[Fetched], leaving: int) -> None:
        """Set the prefetch limits.

        A long task counts against them wherever its message is. ``leaving`` messages of the channel
        have a copy, and are acknowledged next.
        """
        self._demand = demand
        self._redeclare()
        if self._per_consumer:
            for name in self.queues.keys() - self._cancelled.keys():
                self._limit_consumer(name, [each for each in long_running if each.queue == name])
        else:
            self._limit_channel(demand, leaving)
        if any(each.channel is not self.channel for each in self._superseded):
            self.channel.round_trip()  # or an auto-delete queue could be without a consumer
        while self._superseded:
            self._cancel(self._superseded.pop())
        self._return_surplus()
        self._replaced.check()
        if len(self._consumers) < len(self.queues):
            self._touch_paused()

    def _limit_channel(self, demand: Demand, leaving: int) -> None:
        # Messages that are being published again count for RabbitMQ, but not for the worker.
        unacked = len(self.channel.unsettled) - len(self._arrived) - len(self._surplus) - leaving
        wanted = min(unacked, demand.unacked + BATCH) + demand.window - demand.active
        limit = max(1, wanted)
        if limit > MAX_PREFETCH:
            limit = 0 if demand.room else MAX_PREFETCH
        if (limit, True) != self.channel.qos:
            self.channel.set_qos(limit, True)
        for name in self.queues.keys() - self._cancelled.keys():
            if wanted < 1 and not needs_consumer(self.queues[name]):
                self._cancel(self._consumers.pop(name, None))  # a limit of 0 would mean none
            elif name not in self._consumers:
                self._consume(name, 0)

    def _limit_consumer(self, name: str, long_running: Collection[Fetched]) -> None:
        old, queue = self._consumers.get(name), self.queues[name]
        window = min(self._demand.window, MAX_PREFETCH)
        if old is not None and not self._needs_replacing(name, window, long_running):
            return
        prefetch = self._prefetch_for(queue, window - len(long_running))
        if old is not None and old.prefetch > prefetch and not queue.auto_delete:
            self._cancel(self._consumers.pop(name))
            self._return_surplus()  # before later messages can overtake it
        if prefetch:
            self.channel.set_qos(prefetch, False)
            self._consume(name, prefetch)

    def _needs_replacing(self, name: str, window: int, long_running: Collection[Fetched]) -> bool:
        consumer, queue, demand = self._consumers[name], self.queues[name], self._demand
        is_starved = demand.room > 0 and len(consumer.delivered) >= consumer.prefetch
        if has_single_consumer(queue):
            # Another worker may become the active one, so no task may be running here.
            return is_starved and not demand.active
        uncounted = sum(not self._is_counted(each) for each in long_running)
        most = self._prefetch_for(queue, window - uncounted)
        may_shrink = bool(uncounted) or not drops_returned(queue)
        return (may_shrink and consumer.prefetch > most) or (is_starved and not self._arrived)

    def _prefetch_for(self, queue: Any, room: int) -> int:
        """0 cancels the consumer. Only a consumer keeps a quorum queue from expiring, so there a
        full worker takes one more message, unless the application has limited its prefetch."""
        if room > 0:
            return room
        return int(needs_consumer(queue) or (self._demand.is_adaptive and self._is_quorum(queue)))

    def _is_counted(self, fetched: Fetched) -> bool:
        channel, tag = fetched.handle
        return channel is self.channel and tag in self._consumers[fetched.queue].delivered

    def settled(self, fetched: Fetched) -> None:
        """A message no longer counts against its consumer's limit."""
        if fetched.handle.channel is self.channel and fetched.queue in self._consumers:
            consumer = self._consumers[fetched.queue]
            consumer.delivered.discard(fetched.handle.tag)
            consumer.settled_at = time.monotonic()

    def takes_more(self, name: str) -> bool:
        """Whether a message that is added to a queue now would be delivered at once."""
        if not (self._demand.room and name in self._consumers):
            return False
        return not self.channel.amqp.queue_declare(name, passive=True).message_count

    # -- consumers

    def _consume(self, name: str, prefetch: int) -> None:
        if name in self._consumers:
            self._superseded.append(self._consumers[name])
        self._consumers[name] = Consumer(self.channel, name, prefetch, self.channel.new_tag())
        self._start(self._consumers[name])

    def _start(self, consumer: Consumer) -> None:
        queue = self.queues[consumer.queue]
        consumer.channel.consume(
            queue.name,
            consumer.tag,
            partial(self._on_message, consumer),
            partial(self._on_cancel, consumer),
            queue.consumer_arguments,
        )

    def _cancel(self, consumer: Consumer | None) -> None:
        if consumer is not None:
            self._replaced.add(consumer)
            consumer.channel.amqp.basic_cancel(consumer.tag)

    def _register_again(self, consumer: Consumer) -> bool:
        queue = self.queues.get(consumer.queue)
        if queue is None or has_single_consumer(queue) or not self._is_quorum(queue):
            return False
        if drops_returned(queue):  # it would drop what it takes back
            return False
        consumer.channel.set_qos(1, False)
        self._start(consumer)
        return True

    def _is_quorum(self, queue: Any) -> bool:
        """A queue without a type may be one by default. It then refuses to be declared classic."""
        if kind := argument(queue, "x-queue-type"):
            return bool(kind == "quorum")
        if queue.name not in self._probed:
            classic = copy(queue)
            classic.queue_arguments = {**(queue.queue_arguments or {}), "x-queue-type": "classic"}
            is_possible = self._expects_quorum or server_version(self.connection) >= (4,)
            self._probed[queue.name] = (
                is_possible and self._declare(queue) and not self._declare(classic)
            )
        return self._probed[queue.name]

    def _on_cancel(self, consumer: Consumer, tag: str) -> None:
        """Handle a cancelled consumer: the queue was deleted, its node is down, or (since RabbitMQ
        4.3) a message timed out. Only a timeout needs a new channel."""
        if server_version(self.connection) >= (4, 3) and consumer.channel.oldest_age() >= 1:
            raise ConsumerCancelled(tag, spec.Basic.Cancel)
        name = consumer.queue
        if self._consumers.get(name) is consumer:
            logger.warning(CANCELLED, name)
            del self._consumers[name]
            self._cancelled[name] = 0.0

    def _redeclare(self) -> None:
        for name in [name for name, at in self._cancelled.items() if at < time.monotonic()]:
            self._cancelled[name] = time.monotonic() + REDECLARE_INTERVAL
            if self._declare(self.queues[name]):
                del self._cancelled[name]

    def _touch_paused(self) -> None:
        if time.monotonic() > self._touch_at:
            self._touch_at = time.monotonic() + TOUCH_INTERVAL
            for name in self.queues.keys() - self._consumers.keys() - self._cancelled.keys():
                if not self._declare(self.queues[name]):
                    self._cancelled[name] = 0.0
                elif name not in self._warned and self._is_unused_quorum(name):
                    self._warned.add(name)
                    logger.warning(MAY_EXPIRE, name)

    def _is_unused_quorum(self, name: str) -> bool:
        if not self._is_quorum(self.queues[name]):
            return False
        return not self.channel.amqp.queue_declare(name, passive=True).consumer_count

    def _declare(self, queue: Any) -> bool:
        try:
            with self.connection.channel() as channel:
                queue.bind(channel).declare()
        except ChannelError as error:
            if timed_out_channel(error) is not None:
                raise
            return False
        return True

    # -- messages

    def _on_message(self, consumer: Consumer, raw: Any) -> None:
        info, queue = raw.delivery_info, consumer.queue
        if info["exchange"] == DELIVERY_EXCHANGE:  # a retry takes the original route
            info["exchange"], info["routing_key"] = original_route(self.app.amqp.queues[queue])
        fetched = consumer.channel.receive(queue, raw)
        consumer.received_at = time.monotonic()
        is_full = len(self._arrived) >= self._demand.minimum * len(self.queues)
        is_surplus = is_full and self._arrived_bytes >= MAX_BATCH_BYTES
        if is_surplus and can_requeue(self.app.amqp.queues[queue], fetched):
            self._surplus.append(fetched.handle)
        else:
            consumer.delivered.add(raw.delivery_tag)
            self._arrived.append(fetched)
            self._arrived_bytes += len(fetched.message.body)

    def _return_surplus(self) -> None:
        surplus, self._surplus = self._surplus, []
        for channel, tag in surplus:
            channel.requeue(tag)

    def drain(self) -> None:
        drain = self.channel.amqp.connection.drain_events
        with suppress(TimeoutError):
            while len(self._arrived) < BATCH and self._arrived_bytes < MAX_BATCH_BYTES:
                drain(timeout=0)

    def fetch(self) -> list[Fetched]:
        self.drain()
        arrived, self._arrived, self._arrived_bytes = self._arrived, [], 0
        return arrived

    def longest_wait(self, wanted: float) -> float:
        """Seconds until `limit` or `fetch` has something to do, at most ``wanted``."""
        if self._arrived:
            return 0.0
        return self._replaced.longest_wait(wanted)
