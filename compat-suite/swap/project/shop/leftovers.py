"""Empty the broker's queues after the workers have stopped, and record what was in them."""

from .celery import app
from .events import record
from .workload import QUEUES

if __name__ == "__main__":
    with app.connection_for_read() as connection:
        for name in QUEUES:
            queue = app.amqp.queues[name](connection.default_channel)
            queue.declare()
            while (message := queue.get()) is not None:
                _, keywords, _ = message.payload
                record("queued", keywords.get("key", f"tick-{message.headers['id']}"))
                message.ack()
