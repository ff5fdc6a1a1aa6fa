"""One driver for each kind of broker: how its messages are fetched, held and settled."""

from __future__ import annotations

import os
from typing import Any

from kombu.utils.imports import symbol_by_name

from .base import Driver

__all__ = ["driver_class"]

DRIVERS = {
    "py-amqp": "rabbitmq:RabbitMQDriver",
    "redis": "redis:RedisDriver",
    "sqs": "sqs:SqsDriver",
    # Windows cannot rename an open file, which is how the Unix driver claims a message.
    "filesystem": "deleting:DeletingDriver" if os.name == "nt" else "filesystem:FilesystemDriver",
    "sqlalchemy": "sql:SqlDriver",
    "kombu.transport.azureservicebus": "servicebus:ServiceBusDriver",
    "kombu.transport.confluentkafka": "kafka:KafkaDriver",
    "kombu.transport.gcpubsub": "pubsub:PubSubDriver",
    "kombu.transport.pgmq": "pgmq:PgmqDriver",
    **{
        f"kombu.transport.{name}": "deleting:DeletingDriver"
        for name in ("azurestoragequeues", "consul", "etcd", "mongodb", "pyro", "zookeeper")
    },
}
"""By the ``driver_name`` of kombu's transport, which subclasses inherit, or by its module.

Each driver needs its own client library.
"""


def driver_class(connection: Any) -> type[Driver]:
    """The driver for a kombu connection. Does not connect."""
    transport = connection.transport
    name = DRIVERS.get(transport.driver_name) or DRIVERS.get(type(transport).__module__)
    keeps_files = connection.transport_options.get("store_processed")
    if keeps_files and name == "filesystem:FilesystemDriver":
        name = "filesystem_processed:ProcessedFolderDriver"
    found: type[Driver] = symbol_by_name(f"{__name__}.{name or 'generic:GenericDriver'}")
    return found
