"""Celery's native delayed delivery: RabbitMQ holds the ETA tasks of apps with quorum queues."""

from __future__ import annotations

import logging
from typing import Any

from amqp.exceptions import ChannelError
from kombu.common import Broadcast
from kombu.transport import native_delayed_delivery as topology

from taskmq import ConfigError

__all__ = ["declare_delayed_delivery", "is_quorum", "uses_quorum_queues"]

logger = logging.getLogger("celery.worker.consumer.delayed_delivery")


def is_quorum(queue: Any) -> bool:
    return bool((queue.queue_arguments or {}).get("x-queue-type") == "quorum")


def uses_quorum_queues(app: Any) -> bool:
    return any(map(is_quorum, list(app.amqp.queues.values())))


def declare_delayed_delivery(app: Any, template: Any) -> None:
    """Declare the delay queues on the broker of ``template``, and bind the app's queues."""
    queue_type = app.conf.broker_native_delayed_delivery_queue_type
    if queue_type not in ("classic", "quorum"):
        raise ConfigError(
            "broker_native_delayed_delivery_queue_type must be 'classic' or 'quorum', "
            f"got {queue_type!r}"
        )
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


def _can_be_delayed(queue: Any) -> bool:
    exchanges = [queue.exchange, *(binding.exchange for binding in queue.bindings)]
    is_routed = any(each is not None and each.type != "direct" for each in exchanges)
    return is_routed and not isinstance(queue, Broadcast)
