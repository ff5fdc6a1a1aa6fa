"""Consume from RabbitMQ.

`driver` has the connection that holds a worker's messages. It never publishes, because RabbitMQ
stops reading a publisher during a memory or disk alarm. Everything else runs in the `background`,
on `admin` connections, and may fail: the `start_log` counts crashes, and `holding` queues let a
task outlast ``consumer_timeout``.
"""

from .driver import RabbitMQDriver

__all__ = ["RabbitMQDriver"]
