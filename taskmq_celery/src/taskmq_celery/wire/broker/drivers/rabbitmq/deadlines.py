"""Decide what to do with held messages as ``consumer_timeout`` approaches.

RabbitMQ closes a channel when its oldest message times out, and requeues all its messages. So
new tasks arrive on a new channel well before that, and running tasks get a copy. The waiting ones
stay on the retired channel, as they would with Celery.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Any

from taskmq_celery.wire.broker.fetched import Fetched

from .channel import Channel
from .consumer_timeout import ConsumerTimeout
from .queue_arguments import drops_oldest, limits_requeues

__all__ = ["Deadlines"]

# Shares of the consumer timeout.
COPY_AFTER = 1 / 3
RETIRE_AFTER = 1 / 2
CHANNEL_AT_RISK = 2 / 3
RETURN_AFTER = 3 / 4
GIVE_UP_AFTER = 5 / 6

UNKNOWN_COPY_AFTER = 240.0
"""Seconds, while the timeout is only assumed. RabbitMQ advises against less than five minutes."""
CHECK_DELAY = 130.0
"""RabbitMQ checks once a minute, so a channel that is this much older has a longer timeout."""
COPY_TIMEOUT = 20.0
"""Seconds that a copy may take before it counts as failed."""
LONG = 5.0
"""Seconds after which a running task is worth a change of the prefetch limit."""


class Deadlines:
    """``queues`` maps names to kombu queues."""

    def __init__(self, timeout: ConsumerTimeout, queues: Any) -> None:
        self._timeout, self._queues = timeout, queues
        self._running: dict[Fetched, float] = {}
        """When each running task was first seen."""

    def update(self, held: Sequence[Fetched]) -> None:
        now = time.monotonic()
        self._running = {each: self._running.get(each, now) for each in held if each.is_running}

    def forget(self, fetched: Fetched) -> None:
        self._running.pop(fetched, None)

    def long_running(self, current: Channel) -> list[Fetched]:
        """The tasks that have run for a while, or whose message is on another channel."""
        before, running = time.monotonic() - LONG, self._running.items()
        return [each for each, at in running if at < before or each.handle.channel is not current]

    def need_copies(self) -> list[Fetched]:
        return [fetched for fetched in self._running if self._needs_copy(fetched)]

    def _needs_copy(self, fetched: Fetched) -> bool:
        timeout, age = self._timeout_of(fetched), fetched.handle.channel.oldest_age()
        is_at_risk = timeout * CHANNEL_AT_RISK < age < timeout + CHECK_DELAY
        is_known = self._timeout.is_known(self._queues[fetched.queue])
        longest = timeout * COPY_AFTER if is_known else UNKNOWN_COPY_AFTER
        return is_at_risk or self._time_without_copy(fetched) > longest

    def is_overdue(self, fetched: Fetched, *, copies_fail: bool) -> bool:
        """Whether it is too late to wait for the copy of a running task."""
        timeout, age = self._timeout_of(fetched), fetched.handle.channel.oldest_age()
        has_failed = copies_fail or self._time_without_copy(fetched) > COPY_TIMEOUT
        return has_failed and age > timeout * GIVE_UP_AFTER

    def _time_without_copy(self, fetched: Fetched) -> float:
        return time.monotonic() - max(self._running[fetched], fetched.renewed_at)

    def _timeout_of(self, fetched: Fetched) -> float:
        own = self._timeout.of(self._queues[fetched.queue])
        has_copy = fetched.renewed_at > self._running[fetched]
        return min(own, self._timeout.general) if has_copy else own

    def retirement_age(self, names: Sequence[str]) -> float:
        """The age of a channel's oldest message at which new tasks should avoid that channel."""
        return RETIRE_AFTER * min(self._timeout.of(self._queues[name]) for name in names)

    def should_return(self, name: str, retired_for: float) -> bool:
        """Whether to publish the waiting tasks of a queue again, from the retired channel.

        Celery leaves them alone, and many servers never time out. So the timeout has to be known,
        or a declared limit has to make it fatal.
        """
        queue, timeout = self._queues[name], self._timeout
        if retired_for < timeout.of(queue) * (RETURN_AFTER - RETIRE_AFTER):
            return False
        return timeout.is_known(queue) or limits_requeues(queue) or drops_oldest(queue)
