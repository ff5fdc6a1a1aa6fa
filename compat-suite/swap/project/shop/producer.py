"""Send work at a steady rate until SIGTERM, then read the results.

python -m shop.producer TASKS_PER_SECOND KIND...
"""

import itertools
import signal
import sys
import time
import uuid

import django

from .events import record
from .workload import Order

RESULT_TIMEOUT = 60


def main(rate: float, kinds: list[str]) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    django.setup()
    awaited = []
    next_send = time.monotonic()
    for kind in itertools.cycle(kinds):
        order = Order(f"{kind}-{uuid.uuid4().hex}")
        result = getattr(order, kind)().apply_async()
        if kind != "eta":  # these must outlive their producer
            awaited.append((order, result))
        next_send += order.tasks / rate
        if signal.sigtimedwait({signal.SIGTERM}, max(0, next_send - time.monotonic())):
            break

    deadline = time.monotonic() + RESULT_TIMEOUT
    for order, result in awaited:
        try:
            value = result.get(timeout=max(0.5, deadline - time.monotonic()))
        except Exception as error:
            value = repr(error)
        record("result", f"{order.key}/{order.tasks}", value=value)


if __name__ == "__main__":
    main(float(sys.argv[1]), sys.argv[2:])
