"""Publish one task as a Celery message through kombu."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from kombu.exceptions import OperationalError

from celery.utils.log import get_logger
from taskmq_celery.configuration.engine_config import refuse_encryption
from taskmq_celery.wire.mode import broker_of

from .message_builder import BuiltMessage, build_message

if TYPE_CHECKING:
    from celery.app.amqp import task_message
    from celery.app.base import Celery

__all__ = ("broker_message", "send_message", "subscribe", "wants_task_calls")

logger = get_logger("celery.app.base")

EXPIRY_GRACE = 60.0
"""Seconds that RabbitMQ keeps an expired message, so that a worker can report it as revoked.
Celery's workers see such messages because they prefetch more."""


def broker_message(
    app: Celery, name: str, args: Any, kwargs: Any, options: Mapping[str, Any]
) -> BuiltMessage:
    """Build the message of a call in the app's protocol, with its reply queue and expiry."""
    refuse_encryption(app.conf)
    create = partial(app.amqp.create_task_message, create_sent_event=app.conf.task_send_sent_event)
    options = {**options, "reply_to": options.get("reply_to") or app.thread_oid}
    built = build_message(app, name, args, kwargs, options, create)
    _, fields, routing = built
    if fields.get("expires") is not None:
        routing["expiration"] = _time_to_live(app, options["task_id"], fields["expires"])
        if _must_report_expiry(app, fields, routing.get("queue")):
            routing["expiration"] += EXPIRY_GRACE
    return built


def send_message(
    app: Celery, name: str, message: task_message, routing: dict[str, Any], producer: Any = None
) -> None:
    """Publish what `broker_message` returned. Raises `kombu.exceptions.OperationalError`."""
    with app.producer_or_acquire(producer) as sender, as_operational_error(sender.connection):
        if not message.headers.get("ignore_result") and wants_task_calls(app.backend):
            app.backend.on_task_call(sender, message.properties["correlation_id"])
        app.amqp.send_task_message(sender, name, message, **routing)


@contextmanager
def as_operational_error(connection: Any) -> Iterator[None]:
    """Raise kombu's `OperationalError` in place of a driver's recoverable error."""
    try:
        yield
    except Exception as error:
        recoverable = (
            connection.recoverable_connection_errors,
            connection.recoverable_channel_errors,
        )
        if isinstance(error, OperationalError) or not isinstance(error, recoverable):
            raise
        raise OperationalError(str(error)) from error


def wants_task_calls(backend: Any) -> bool:
    """Whether ``on_task_call`` matters. Our Redis backend subscribes only once a caller waits."""
    is_ours = backend.on_task_call.__module__.startswith("celery.backends.")
    return not is_ours or bool(getattr(backend, "replies_by_message", False))


def subscribe(backend: Any, task_id: str, *, is_new: bool) -> None:
    """Subscribe to a task's updates now, on a backend that otherwise does so in ``get``.

    ``is_new``: the id was never used, so the backend has no record of it.
    """
    if getattr(backend, "is_async", False) and not wants_task_calls(backend):
        backend.on_task_call(None, str(task_id))
        if is_new:
            backend.result_consumer.expect_new(task_id)


def _must_report_expiry(app: Celery, fields: dict[str, Any], queue: Any) -> bool:
    """Whether a caller or a canvas would wait forever if the broker dropped the message."""
    if "x-dead-letter-exchange" in (getattr(queue, "queue_arguments", None) or ()):
        return False
    is_awaited = fields.get("chord") or fields.get("chain") or not fields.get("ignore_result")
    return bool(is_awaited and app.conf.result_backend) and broker_of(app.conf).has_kombu_consumer


def _time_to_live(app: Celery, task_id: str, expires: Any) -> float:
    now = time.time()
    is_relative = isinstance(expires, (int, float))
    seconds: float = expires if is_relative else (app.amqp.instant(expires, now) or 0.0) - now
    if seconds < 0:
        logger.warning("%s has an expiration date in the past (%ss ago)", task_id, -seconds)
    return max(0, seconds)
