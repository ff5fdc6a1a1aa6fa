"""The event ``task-sent``, which clients send if the setting ``task_send_sent_event`` is on."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from celery.utils.log import get_logger
from celery.utils.saferepr import saferepr
from taskmq_celery.configuration.broker_urls import carries_control

if TYPE_CHECKING:
    from celery.app.base import Celery
    from taskmq_celery.message import Message

__all__ = ("send_events", "send_sent_events")

logger = get_logger("celery.app.sent_events")


def send_sent_events(app: Celery, messages: Sequence[Message], producer: Any = None) -> None:
    """Send ``task-sent`` for native jobs that have just been stored."""
    send_events(app, [_fields(message) for message in messages], producer)


def send_events(app: Celery, events: Sequence[dict[str, Any]], producer: Any = None) -> None:
    """Send several ``task-sent`` events in one message, with the caller's ``producer`` if given.

    A failure does not affect the tasks. It is logged, and the events are buffered for the next
    attempt.
    """
    if not carries_control(app.conf.broker_write_url):
        return
    dispatcher = app.amqp._event_dispatcher
    policy = {"retry": app.conf.task_publish_retry}
    policy["retry_policy"] = app.conf.task_publish_retry_policy
    try:
        with app.producer_or_acquire(producer) as sender:
            buffered = dispatcher.buffered_count
            if len(events) == 1:
                dispatcher.publish("task-sent", events[0], sender, **policy)
            else:
                batch = [("task-sent", event) for event in events]
                dispatcher.publish_together(batch, sender, **policy)
            if dispatcher.buffered_count > buffered:
                logger.warning(
                    "The task-sent events of %d tasks are buffered and will be sent later",
                    len(events),
                )
            elif buffered:
                dispatcher.send_buffered(sender)
    except Exception as error:
        logger.warning("Cannot send the task-sent events of %d tasks: %s", len(events), error)


def _fields(message: Message) -> dict[str, Any]:
    headers = message.headers
    return {
        "uuid": message.id,
        "root_id": headers.get("root_id") or message.id,
        "parent_id": headers.get("parent_id"),
        "name": message.task,
        "args": headers.get("argsrepr") or saferepr(message.args),
        "kwargs": headers.get("kwargsrepr") or saferepr(message.kwargs),
        "retries": headers.get("retries", 0),
        "eta": headers.get("eta"),
        "expires": headers.get("expires"),
        "queue": message.queue,
        "exchange": message.properties.get("exchange", ""),
        "routing_key": message.properties.get("routing_key", message.queue),
    }
