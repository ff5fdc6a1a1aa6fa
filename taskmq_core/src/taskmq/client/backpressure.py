"""Make a producer wait when a queue with ``overflow="block"`` is full."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence

from taskmq.base.clock import real_monotonic
from taskmq.base.deadlines import within
from taskmq.base.threads.bounded_waits import long_wait
from taskmq.config import QueueConfig
from taskmq.errors import QueueFull
from taskmq.jobs.envelope import Sealed
from taskmq.transport import Enqueued, Transport

__all__ = ["enqueue_or_wait"]

MAX_WAIT = 0.5
"""Seconds between retries without a wake-up; purges and expiries send none."""


def enqueue_or_wait(
    transport: Transport,
    sealed: Sequence[Sealed],
    queues: Mapping[str, QueueConfig],
    monotonic: Callable[[], float] = real_monotonic,
    *,
    publish_timeout: float,
) -> list[Enqueued]:
    """Store jobs, as soon as the queues that are declared to block have room for all of them.

    The store has ``publish_timeout`` seconds to answer, each time that it is asked.
    Raises `QueueFull` for another queue, after ``block_timeout`` seconds, and at once for more jobs
    than would ever fit.
    """

    try:
        with within(publish_timeout):
            return transport.enqueue(sealed)
    except QueueFull as full:
        if not _may_wait(full, sealed, queues):
            raise
        deadline = monotonic() + queues[full.queue].block_timeout
    listener = transport.listen(queues=sorted({job.envelope.queue for job in sealed}))
    try:
        while True:
            listener.clear()
            try:
                with within(publish_timeout):
                    return transport.enqueue(sealed)
            except QueueFull as full:
                remaining = deadline - monotonic()
                if remaining <= 0 or not _may_wait(full, sealed, queues):
                    raise
            with long_wait():
                listener.wait(min(remaining, MAX_WAIT))
    finally:
        listener.close()


def _may_wait(full: QueueFull, sealed: Sequence[Sealed], queues: Mapping[str, QueueConfig]) -> bool:
    declared = queues.get(full.queue)
    count = Counter(job.envelope.queue for job in sealed)[full.queue]
    return declared is not None and declared.overflow == "block" and count <= full.capacity
