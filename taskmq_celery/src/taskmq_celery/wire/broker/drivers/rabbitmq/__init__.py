"""Consume from RabbitMQ.

The `driver` holds a worker's messages on a `task_channel`. That connection never publishes, because
RabbitMQ stops reading a publisher during a memory or disk alarm. Everything else runs in the
`background`, on `admin` connections, and may fail: the `start_log` counts crashes, and `holding`
queues let a task outlast the `consumer_timeout`.
"""

from .driver import RabbitMQDriver

__all__ = ["RabbitMQDriver"]
