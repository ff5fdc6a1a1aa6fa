"""One driver for each kind of broker: how its messages are fetched, held and settled."""

from __future__ import annotations

from typing import Any

from kombu.utils.imports import symbol_by_name

from .base import Driver

__all__ = ["driver_class"]

DRIVERS = {
    "py-amqp": "rabbitmq:RabbitMQDriver",
    "redis": "redis:RedisDriver",
    "sqs": "sqs:SqsDriver",
    "filesystem": "filesystem:FilesystemDriver",
    "sqlalchemy": "sql:SqlDriver",
}
"""By the ``driver_name`` of kombu's transport. Each needs its own client library."""


def driver_class(connection: Any) -> type[Driver]:
    """The driver for a kombu connection. Does not connect."""
    name = DRIVERS.get(connection.transport.driver_name, "generic:GenericDriver")
    found: type[Driver] = symbol_by_name(f"{__name__}.{name}")
    return found
