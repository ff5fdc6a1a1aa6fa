"""The servers of one deployment, and the measurements taken on them."""

from .base import Broker
from .rabbitmq import ClusterBroker, RabbitMQBroker
from .redis import RedisBroker, SentinelBroker
from .sqs import SQSBroker

__all__ = [
    "Broker",
    "ClusterBroker",
    "RabbitMQBroker",
    "RedisBroker",
    "SQSBroker",
    "SentinelBroker",
]
