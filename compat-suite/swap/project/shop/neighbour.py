"""Queue tasks for another deployment on the same broker. No worker of ours may run them."""

import django

from .events import record
from .tasks import increment
from .workload import QUEUES

if __name__ == "__main__":
    django.setup()
    for queue in QUEUES:
        key = f"neighbour-{queue}"
        record("foreign", key)
        increment.apply_async((0,), {"key": key}, queue=queue, ignore_result=True)
