"""Celery's native delayed delivery: RabbitMQ holds the ETA tasks of apps with quorum queues."""

from __future__ import annotations

import datetime
import logging
import time
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from amqp.exceptions import ChannelError
from kombu.common import Broadcast
from kombu.entity import Exchange
from kombu.exceptions import OperationalError

from taskmq import ConfigError
from taskmq_celery.celery_app import CeleryApp

__all__ = [
    "DELIVERY_EXCHANGE",
    "declare_delayed_delivery",
    "delayed_route",
    "is_quorum",
    "original_route",
    "uses_quorum_queues",
]

logger = logging.getLogger("celery.worker.consumer.delayed_delivery")

DELIVERY_EXCHANGE = "celery_delayed_delivery"
TOPOLOGY = "kombu.transport.native_delayed_delivery"
"""New in kombu 5.5. Without it, ETA tasks wait in a worker."""


def is_quorum(queue: Any) -> bool:
    return bool((queue.queue_arguments or {}).get("x-queue-type") == "quorum")


def uses_quorum_queues(app: CeleryApp) -> bool:
    return any(map(is_quorum, list(app.amqp.queues.values())))


def declare_delayed_delivery(app: CeleryApp, template: Any) -> None:
    """Declare the delay queues on the broker of ``template``, and bind the app's queues."""
    queue_type = app.conf.broker_native_delayed_delivery_queue_type
    if queue_type not in ("classic", "quorum"):
        raise ConfigError(
            "broker_native_delayed_delivery_queue_type must be 'classic' or 'quorum', "
            f"got {queue_type!r}"
        )
    if find_spec(TOPOLOGY) is None:
        return
    topology = import_module(TOPOLOGY)
    with template.clone(heartbeat=0) as connection:
        try:
            topology.declare_native_delayed_delivery_exchanges_and_queues(connection, queue_type)
        except ChannelError as error:
            logger.warning("Cannot declare the queues for native delayed delivery: %s", error)
        for queue in filter(_can_be_delayed, list(app.amqp.queues.values())):
            try:
                queue.bind(connection.default_channel).declare()
                topology.bind_queue_to_native_delayed_delivery_exchange(connection, queue)
            except ChannelError as error:
                logger.warning("Cannot bind %r for native delayed delivery: %s", queue.name, error)


def original_route(queue: Any) -> tuple[str, str]:
    """The exchange and routing key of a queue."""
    return getattr(queue.exchange, "name", ""), queue.routing_key


def delayed_route(app: CeleryApp, connection: Any, queue: Any, eta: str) -> tuple[Any, str] | None:
    """The exchange and routing key that make RabbitMQ hold a message for ``queue`` until ``eta``.

    ``None`` if the message goes straight to its queue and waits in a worker.
    """
    key = queue.routing_key
    if connection.transport.driver_type != "amqp" or find_spec(TOPOLOGY) is None:
        return None
    topology = import_module(TOPOLOGY)
    when = datetime.datetime.fromisoformat(eta.replace("Z", "+00:00"))
    seconds = int(
        when.replace(tzinfo=when.tzinfo or datetime.timezone.utc).timestamp() - time.time()
    )
    if not (
        1 <= seconds < 2**topology.MAX_NUMBER_OF_BITS_TO_USE and key and _can_be_delayed(queue)
    ):
        return None
    if not _bind(app, connection, queue):
        return None
    exchange = Exchange(topology.level_name(topology.MAX_LEVEL), type="topic")
    return exchange, topology.calculate_routing_key(seconds, key)


def _bind(app: CeleryApp, connection: Any, queue: Any) -> bool:
    """Whether the delay queues lead to a queue. Without that, RabbitMQ would drop the message."""
    mark = (__name__, queue.name)
    if mark not in connection.declared_entities:
        with app.connection_for_write() as other:
            try:
                queue.bind(other.channel()).declare()
                import_module(TOPOLOGY).bind_queue_to_native_delayed_delivery_exchange(other, queue)
            except (ChannelError, OperationalError, *other.connection_errors):
                return False  # no worker has declared them yet, or publishing reports the outage
        connection.declared_entities.add(mark)
    return True


def _can_be_delayed(queue: Any) -> bool:
    exchanges = [queue.exchange, *(binding.exchange for binding in queue.bindings)]
    is_routed = any(each is not None and each.type != "direct" for each in exchanges)
    return is_routed and not isinstance(queue, Broadcast)
