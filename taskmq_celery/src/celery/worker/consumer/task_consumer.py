"""``consumer.task_consumer`` and ``consumer.qos``, with which bootsteps steer consumption."""

from __future__ import annotations

import threading
from typing import Any

from celery.utils.log import get_logger
from taskmq_celery.wire.mode import broker_of

__all__ = ("QoS", "TaskConsumer")

logger = get_logger("celery.worker.consumer.consumer")

NOT_APPLIED = (
    "consumer.qos has no effect on this broker, where prefetch adapts to task duration. "
    "To pause, use consumer.task_consumer.cancel()"
)


class TaskConsumer:
    """The queue methods of a ``kombu.Consumer``, applied to the worker's own queues."""

    def __init__(self, consumer: Any) -> None:
        self._consumer = consumer
        self._inactive: dict[str, Any] = {}

    @property
    def _active(self) -> dict[str, Any]:
        return dict(self._consumer.controller.consumed)

    @property
    def queues(self) -> list[Any]:
        """The consumed queues, including the ones that `cancel` has paused."""
        return list({**self._inactive, **self._active}.values())

    @property
    def connection(self) -> Any:
        return self._consumer.connection

    @property
    def channel(self) -> Any:
        """A channel to the broker. Tasks do not arrive through it."""
        return self.connection.default_channel

    def consuming_from(self, queue: Any) -> bool:
        return getattr(queue, "name", queue) in self._active

    def add_queue(self, queue: Any) -> Any:
        """Add a queue, which the next `consume` starts."""
        self._inactive[queue.name] = queue
        return queue

    def consume(self, no_ack: bool | None = None) -> None:
        """Take tasks from all `queues`. Each task's own settings decide on acknowledgements."""
        inactive, self._inactive = self._inactive, {}
        for queue in inactive.values():
            self._consumer.add_task_queue(queue)

    def cancel(self) -> None:
        """Take no more tasks until `consume`."""
        self._inactive.update(self._active)
        self._consumer.controller.consume({})

    close = cancel

    def cancel_by_queue(self, queue: Any) -> None:
        self._consumer.cancel_task_queue(queue)

    def forget(self, name: str) -> None:
        """Keep `consume` from starting a queue again."""
        self._inactive.pop(name, None)


class QoS:
    """The prefetch limit, with the methods of ``kombu.common.QoS``. Changes apply at once."""

    def __init__(self, consumer: Any) -> None:
        self._consumer = consumer
        self._fixed: int | None = None
        self._added = 0
        self._has_warned = False
        self._lock = threading.Lock()

    @property
    def value(self) -> int:
        return self.limit(self._consumer.max_prefetch_count)

    @value.setter
    def value(self, count: int) -> None:
        self.set(count)

    prev = value

    def limit(self, default: int) -> int:
        """The limit, given the one that the worker would choose."""
        return max(1, (self._fixed or default) + self._added)

    def set(self, pcount: int) -> int:
        """Fix the limit; 0 leaves it to the worker again."""
        self._warn_if_unused()
        with self._lock:
            self._fixed, self._added = pcount, 0
        return pcount

    def increment_eventually(self, n: int = 1) -> int:
        with self._lock:
            self._added += max(n, 0)
        return self.value

    def decrement_eventually(self, n: int = 1) -> int:
        with self._lock:
            self._added -= n
        if self._added < 0:
            self._warn_if_unused()
        return self.value

    def update(self) -> int:
        return self.value

    def _warn_if_unused(self) -> None:
        if not self._has_warned and not broker_of(self._consumer.app.conf).has_kombu_consumer:
            self._has_warned = True
            logger.warning(NOT_APPLIED)
