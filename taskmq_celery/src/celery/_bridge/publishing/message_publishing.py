"""Publish one task as a Celery message through kombu."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

from celery.utils.functional import maybe_list
from celery.utils.log import get_logger
from taskmq_celery.wire.mode import broker_kind

if TYPE_CHECKING:
    from celery.app.amqp import task_message
    from celery.app.base import Celery

__all__ = ("build_message", "send_message", "subscribe", "wants_task_calls")

logger = get_logger("celery.app.base")

MESSAGE_FIELDS = (
    "chain",
    "chord",
    "countdown",
    "eta",
    "expires",
    "group_id",
    "group_index",
    "ignore_result",
    "parent_id",
    "replaced_task_nesting",
    "reply_to",
    "retries",
    "root_id",
    "shadow",
    "soft_time_limit",
    "time_limit",
)
"""Options of a call that go into the message. The others are for the router and the producer."""

EXPIRY_GRACE = 60.0
"""Seconds that RabbitMQ keeps an expired message, so that a worker can report it as revoked.
Celery's workers see such messages because they prefetch more."""


def build_message(
    app: Celery, name: str, args: Any, kwargs: Any, options: dict[str, Any]
) -> tuple[task_message, dict[str, Any]]:
    """Route a call. Returns its message and the options for ``send_task_message``."""
    amqp, options = app.amqp, dict(options)
    task_id, task = options.pop("task_id"), options.pop("task_type", None)
    options.pop("producer", None)
    fields = {key: options.pop(key) for key in MESSAGE_FIELDS if key in options}
    fields["callbacks"] = maybe_list(options.pop("link", None))
    fields["errbacks"] = maybe_list(options.pop("link_error", None))
    fields["reply_to"] = fields.get("reply_to") or app.thread_oid
    fields["create_sent_event"] = app.conf.task_send_sent_event
    router = options.pop("router", None) or amqp.router
    route_name = options.pop("route_name", None) or name
    options = router.route(options, route_name, args, kwargs, task)
    for key in options.keys() & MESSAGE_FIELDS:  # set by a route
        routed = options.pop(key)
        if fields.get(key) is None:
            fields[key] = routed
    if options.get("priority") is None and app.conf.task_default_priority is not None:
        options["priority"] = app.conf.task_default_priority
    if options.get("priority") is None:
        options.pop("priority", None)  # kombu then sends 0
    message = amqp.create_task_message(task_id, name, args, kwargs, **{**options, **fields})
    for stamp in options.pop("stamped_headers", None) or ():
        options.pop(stamp, None)
    if fields.get("expires") is not None:
        options["expiration"] = _time_to_live(app, task_id, fields["expires"])
        if _must_report_expiry(app, fields, options.get("queue")):
            options["expiration"] += EXPIRY_GRACE
    return message, options


def send_message(
    app: Celery, name: str, message: task_message, routing: dict[str, Any], producer: Any = None
) -> None:
    """Publish what `build_message` returned. Raises `kombu.exceptions.OperationalError`."""
    with app.producer_or_acquire(producer) as sender:  # noqa: SIM117  # the second needs the first
        with sender.connection._reraise_as_library_errors():
            if not message.headers.get("ignore_result") and wants_task_calls(app.backend):
                app.backend.on_task_call(sender, message.properties["correlation_id"])
            app.amqp.send_task_message(sender, name, message, **routing)


def wants_task_calls(backend: Any) -> bool:
    """Whether ``on_task_call`` matters. Our Redis backend subscribes only once a caller waits."""
    is_ours = backend.on_task_call.__module__.startswith("celery.backends.")
    return not is_ours or bool(getattr(backend, "replies_by_message", False))


def subscribe(backend: Any, task_id: str) -> None:
    """Subscribe to a task's updates now, on a backend that otherwise does so in ``get``."""
    if getattr(backend, "is_async", False) and not wants_task_calls(backend):
        backend.on_task_call(None, str(task_id))


def _must_report_expiry(app: Celery, fields: dict[str, Any], queue: Any) -> bool:
    """Whether a caller or a canvas would wait forever if the broker dropped the message."""
    if "x-dead-letter-exchange" in (getattr(queue, "queue_arguments", None) or ()):
        return False
    is_awaited = fields.get("chord") or fields.get("chain") or not fields.get("ignore_result")
    return bool(is_awaited and app.conf.result_backend) and broker_kind(app.conf) == "kombu"


def _time_to_live(app: Celery, task_id: str, expires: Any) -> float:
    now = time.time()
    is_relative = isinstance(expires, (int, float))
    seconds: float = expires if is_relative else (app.amqp.instant(expires, now) or 0.0) - now
    if seconds < 0:
        logger.warning("%s has an expiration date in the past (%ss ago)", task_id, -seconds)
    return max(0, seconds)
