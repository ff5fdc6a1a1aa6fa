"""Convert a call's task message for the job store, and send its publish signals."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache, partial
from typing import TYPE_CHECKING, Any

from kombu.utils.uuid import uuid

from celery import signals
from celery.utils.dispatch import Signal
from celery.utils.saferepr import saferepr
from taskmq_celery.message import CHORD, PRIORITY, REPRS, Message
from taskmq_celery.wire.messages import EMBEDDED
from taskmq_celery.wire.priorities import engine_priority

from .destinations import destination
from .message_builder import INDEPENDENT, build_message
from .republishing import policy_for_signal, policy_with

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("job_message", "published")

KNOWN_OPTIONS = frozenset(
    {
        "add_to_parent",
        "chain",
        "compression",
        "connection",
        "declare",
        "delivery_mode",
        "exchange",
        "headers",
        "immediate",
        "link",
        "link_error",
        "mandatory",
        "priority",
        "producer",
        "publisher",
        "queue",
        "retry",
        "retry_policy",
        "routing_key",
        "serializer",
        "task_id",
        "throw",
        "visitor",
    }
)
"""Options of a call with a meaning of their own. Those that make a header are the parameters of
``AMQP.as_task_v2``. Any other option becomes a property of the message."""


def job_message(
    app: Celery, name: str, args: Any, kwargs: Any, options: Mapping[str, Any]
) -> Message:
    """Build the message of a native job, and send ``before_task_publish``."""
    conf, amqp = app.conf, app.amqp
    options = {**options, "task_id": str(options.get("task_id") or uuid())}
    create = partial(amqp.as_task_v2, argsrepr="", kwargsrepr="")  # built below, if needed
    built, fields, routing = build_message(app, name, args, kwargs, options, create)
    headers, properties, body, _ = built
    queue, exchange, routing_key = destination(amqp, routing)
    headers.update(routing.get("headers") or {})
    known = _known_options(amqp.header_options)
    properties.update({key: value for key, value in routing.items() if key not in known})
    if exchange or routing_key != queue:
        properties.update(exchange=exchange, routing_key=routing_key)
    priority, countdown, chord = (
        routing.get("priority"),
        fields.get("countdown"),
        fields.get("chord"),
    )
    message = Message(
        task=name,
        id=headers["id"],
        args=body[0],
        kwargs=body[1],
        headers=headers,
        properties=properties,
        queue=queue,
        serializer=routing.get("serializer") or conf.task_serializer,
        priority=engine_priority(app, priority),
        eta=countdown or amqp.moment(fields.get("eta")),
        expires=amqp.moment(fields.get("expires")),
        store_result=False if _is_ignored(headers["ignore_result"], app._tasks.get(name)) else None,
        errbacks=fields["errbacks"] or [],
        may_merge=bool(options.get(INDEPENDENT)),
    )
    shown = {name: headers[name] for name in ("argsrepr", "kwargsrepr") if headers[name]}
    if signals.before_task_publish.receivers:
        headers["argsrepr"] = headers["argsrepr"] or saferepr(body[0])
        headers["kwargsrepr"] = headers["kwargsrepr"] or saferepr(body[1])
        given_policy = routing.get("retry_policy")
        _send_signal(
            app,
            signals.before_task_publish,
            message,
            body=body,
            properties=properties,
            declare=[amqp.queues[queue]],
            retry_policy=policy_for_signal(conf, given_policy, policy_with(conf, given_policy)),
        )
    if message.priority != priority:
        message = message.with_header(PRIORITY, priority)
    if shown:
        message = message.with_header(REPRS, shown)
    if chord is not None:
        return message.with_header(CHORD, [chord["task"], chord["options"].get("task_id")])
    return message


def published(app: Celery, message: Message) -> Message:
    """Send ``after_task_publish``, before the next message sends ``before_task_publish``."""
    if signals.after_task_publish.receivers:
        _send_signal(app, signals.after_task_publish, message)
    return message


@cache
def _known_options(header_options: frozenset[str]) -> frozenset[str]:
    """The options that do not become message properties."""
    return header_options | KNOWN_OPTIONS


def _is_ignored(ignored: bool | None, task: Any) -> bool:
    """Whether the result is ignored: by the call's option, or else by the registered task."""
    if ignored is None and task is not None:
        return bool(task.ignore_result)
    return bool(ignored)


def _send_signal(app: Celery, signal: Signal, message: Message, **fields: Any) -> None:
    """Show a job as a message of ``task_protocol``. Headers that a receiver adds are kept."""
    headers = message.headers
    fields.setdefault("body", (message.args, message.kwargs, dict.fromkeys(EMBEDDED)))
    if app.conf.task_protocol == 1:
        fields["body"] = _protocol_1_body(app, message, fields["body"][2])
        own = app.amqp.as_task_v2(message.id, message.task).headers.keys()
        headers = {name: value for name, value in headers.items() if name not in own}
    signal.send(
        sender=message.task,
        exchange=message.properties.get("exchange", ""),
        routing_key=message.properties.get("routing_key", message.queue),
        headers=headers,
        **fields,
    )
    message.headers.update(headers)


def _protocol_1_body(app: Celery, message: Message, embedded: Mapping[str, Any]) -> dict[str, Any]:
    template, headers = app.amqp.as_task_v1(message.id, message.task).body, message.headers
    known = {**headers, **embedded, "taskset": headers["group"]}
    body = {name: known.get(name, default) for name, default in template.items()}
    return {**body, "args": message.args, "kwargs": message.kwargs}
