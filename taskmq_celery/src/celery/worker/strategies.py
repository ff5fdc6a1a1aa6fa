"""Support ``Task.Strategy``, with which an application handles task messages itself.

A strategy is called once with the task, the app and the consumer, and returns a message handler.
Its messages keep their lease, without using a slot, until they are acknowledged or rejected; then
the engine settles the job. Messages still held at shutdown return to their queues.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from vine import promise

from celery.app.task import Task
from celery.concurrency.base import defer_until_call_ends
from celery.exceptions import InvalidTaskError
from celery.utils.log import get_logger

from .strategy import Message

__all__ = ("HeldMessage", "Strategies")

logger = get_logger("celery.worker.consumer.consumer")

INVALID_TASK = "Received invalid task message: %s. It was rejected: %s[%s]"

JSON = "application/json"


class HeldMessage(Message):
    """A job presented as a kombu message. The strategy that holds it decides its outcome."""

    channel = None
    content_type, content_encoding = JSON, "utf-8"

    def __init__(self, taken: Any, task: Any) -> None:
        super().__init__(taken.received)
        self.delivery_tag: str = taken.received.id
        self.acknowledged = False
        self._taken = taken
        self._defers_ack = task.acks_late is None

    def ack(self, multiple: bool = False) -> None:
        """Finish the job. If ``acks_late`` is unset and a pool is accepting the call, defer this
        until the call ends, so that a crash cannot lose the job."""
        if not (self._defers_ack and defer_until_call_ends(self._done, self._lost)):
            self._done()

    def _done(self) -> None:
        self.acknowledged = True
        self._taken.done()

    def _lost(self, detail: str) -> None:
        self.acknowledged = True
        self._taken.lose(detail)

    def reject(self, requeue: bool = False) -> None:
        """Drop the job, or return it to its queue with ``requeue``."""
        self.acknowledged = True
        if requeue:
            self._taken.give_back()
        else:
            self._taken.refuse()

    def requeue(self) -> None:
        """Return the job to its queue."""
        self.reject(requeue=True)

    def start(self) -> None:
        """Let the worker run the job."""
        self.acknowledged = True
        self._taken.start()

    def ack_log_error(self, logger: Any, errors: Any, multiple: bool = False) -> None:
        """Same as `ack`, which uses no connection and so has no error to log."""
        self.ack(multiple)

    def reject_log_error(self, logger: Any, errors: Any, requeue: bool = False) -> None:
        """Same as `reject`."""
        self.reject(requeue)


class Strategies:
    """The custom strategies of one consumer's tasks."""

    def __init__(self, consumer: Any) -> None:
        self._consumer = consumer
        self.handlers: dict[str, Callable[..., Any]] = {}

    def update(self) -> Mapping[str, Callable[..., Any]]:
        """Call each custom strategy, and return the handlers by task name."""
        consumer = self._consumer
        self.handlers = {
            task.name: task.start_strategy(consumer.app, consumer)
            for task in list(consumer.app.tasks.values())
            if _has_custom_strategy(task)
        }
        return self.handlers

    @property
    def wanted(self) -> bool:
        """Whether any task has a custom strategy."""
        return any(map(_has_custom_strategy, list(self._consumer.app.tasks.values())))

    def handle(self, jobs: Sequence[Any]) -> None:
        """Pass each job to its handler. If the handler raises, the job is redelivered like a job
        whose worker was lost."""
        consumer = self._consumer
        for each in jobs:
            received = each.received
            message = HeldMessage(each, consumer.app.tasks[received.name])
            ack, reject = promise(message.ack_log_error), promise(message.reject_log_error)
            try:
                self.handlers[received.name](message, None, ack, reject, consumer.on_task_message)
            except InvalidTaskError as error:
                logger.error(INVALID_TASK, error, received.name, received.id)
                each.refuse()
            except Exception as error:
                logger.exception("The strategy of %s failed: %s", received.name, received.id)
                each.lose(f"its strategy failed: {error!r}")


def _has_custom_strategy(task: Any) -> bool:
    strategy = getattr(task, "Strategy", None)
    return strategy not in (None, Task.Strategy, Task.Strategy.replace(":", "."))
