"""The servers of one deployment, and the measurements taken on them."""

from .base import Broker
from .rabbitmq import RabbitMQBroker
from .redis import RedisBroker, SentinelBroker
from .sqs import SQSBroker

__all__ = ["Broker", "RabbitMQBroker", "RedisBroker", "SQSBroker", "SentinelBroker"]
