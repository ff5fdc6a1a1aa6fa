"""Consume from RabbitMQ.

The `driver` receives a worker's messages through its `consumers`, and each stays unacknowledged on
the `channel` that delivered it. That connection never publishes, because RabbitMQ stops reading a
publisher during a memory or disk alarm. Everything else runs in the `background`, on `admin`
connections, and may fail: the `start_log` counts crashes, and a copy in a `holding` queue lets a
running task outlast the `consumer_timeout`.
"""

from .driver import RabbitMQDriver

__all__ = ["RabbitMQDriver"]
