"""Send work at a steady rate until SIGTERM, then read the results.

python -m shop.producer TASKS_PER_SECOND KIND...
"""

import itertools
import signal
import sys
import time
import uuid

import django

from .backlog import Backlog
from .events import record
from .workload import Order

RESULT_TIMEOUT = 60
# Without a limit, workers that are slower than the rate would never catch up on a busy machine.
MAX_BACKLOG = 150
BACKLOG_POLL_INTERVAL = 0.5


def wait_for_turn(next_send: float, backlog: Backlog) -> bool:
    """Return false after SIGTERM."""
    pause = max(0, next_send - time.monotonic())
    while not signal.sigtimedwait({signal.SIGTERM}, pause):
        if backlog.size() < MAX_BACKLOG:
            return True
        pause = BACKLOG_POLL_INTERVAL
    return False


def main(rate: float, kinds: list[str]) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    django.setup()
    awaited, backlog = [], Backlog()
    for kind in itertools.cycle(kinds):
        began_at = time.monotonic()
        order = Order(f"{kind}-{uuid.uuid4().hex}")
        result = getattr(order, kind)().apply_async()
        if kind != "eta":  # these must outlive their producer
            awaited.append((order, result))
        if not wait_for_turn(began_at + order.tasks / rate, backlog):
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
