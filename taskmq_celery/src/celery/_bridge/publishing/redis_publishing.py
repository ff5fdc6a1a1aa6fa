"""Fast path for Redis: push repeated plain calls straight to kombu's list.

The first call of a task with given options goes through kombu, which declares the queue. Later
ones fill in a template of that message. Anything that could observe the difference (a signal, a
patched method, a router function, the caller's own producer) keeps calls on kombu's path.
"""

from __future__ import annotations

import base64
import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import msgspec
from kombu.entity import maybe_delivery_mode
from kombu.utils.json import JSONEncoder

from celery import signals
from celery._bridge.engine import engine_for
from taskmq_celery.codec import JsonCodec

from .drafts import MOST, can_have_draft, sources_of
from .message_publishing import wants_task_calls

if TYPE_CHECKING:
    from collections.abc import Callable

    from celery.app.amqp import task_message
    from celery.app.base import Celery

__all__ = ("keep_template", "push_from_template")

PER_CALL = dict.fromkeys(("task_id", "root_id", "parent_id", "group_id", "group_index", "reply_to"))
"""Options that may differ between the calls that share a template."""
NO_CANVAS = dict.fromkeys(("callbacks", "errbacks", "chain", "chord"))
TEMPLATE_ROUTING = frozenset({"queue", "priority", "serializer"})

_encode_body = JSONEncoder().encode
_encode_payload = msgspec.json.Encoder().encode


class Template(NamedTuple):
    """What the messages of one task have in common, and what that was derived from."""

    options: Mapping[str, Any]
    sources: tuple[Any, ...]
    queue: str
    headers: Mapping[str, Any]
    properties: Mapping[str, Any]
    push: Callable[[Mapping[str, Any], bytes], bool]


def push_from_template(
    app: Celery, name: str, args: Any, kwargs: Any, options: Mapping[str, Any]
) -> bool:
    """Publish a call if it has a template. False: it has to go through kombu."""
    template: Template | None = app._engine and engine_for(app).templates.get(name)
    if template is None or template.options != {**options, **PER_CALL}:
        return False
    task_id, amqp = options["task_id"], app.amqp
    if type(task_id) is not str or signals.task_sent.receivers or not amqp.sends_usual_messages:
        return False
    if template.sources != sources_of(app, name, options["task_type"], template.queue):
        return False
    headers = {
        **template.headers,
        "id": task_id,
        "root_id": options["root_id"] or task_id,
        "parent_id": options["parent_id"],
        "group": options["group_id"],
        "group_index": options["group_index"],
        "argsrepr": amqp._repr(args, amqp.argsrepr_maxsize),
        "kwargsrepr": amqp._repr(kwargs, amqp.kwargsrepr_maxsize) if kwargs else "{}",
    }
    properties = {
        **template.properties,
        "correlation_id": task_id,
        "reply_to": options["reply_to"] or app.thread_oid,
        "delivery_tag": os.urandom(16).hex(),
    }
    try:
        message = {
            "body": base64.b64encode(_encode_body((args, kwargs, NO_CANVAS)).encode()).decode(),
            "content-encoding": "utf-8",
            "content-type": "application/json",
            "headers": headers,
            "properties": properties,
        }
        payload = _encode_payload(message)
    except Exception:  # kombu's path raises the error that callers expect
        return False
    return template.push(message, payload)


def keep_template(
    app: Celery,
    name: str,
    options: Mapping[str, Any],
    message: task_message,
    routing: Mapping[str, Any],
) -> None:
    """Remember a message that kombu has published, if later calls can be made from it."""
    if not _is_plain(app, options, message, routing):
        return
    engine, queue, priority = engine_for(app), routing["queue"], routing.get("priority") or 0
    mode = queue.exchange.delivery_mode or app.conf.task_default_delivery_mode
    if len(engine.templates) >= MOST:
        engine.templates.clear()
    engine.templates[name] = Template(
        options={**options, **PER_CALL},
        sources=sources_of(app, name, options["task_type"], queue.name),
        queue=queue.name,
        headers=dict(message.headers),
        properties={
            "delivery_mode": maybe_delivery_mode(mode),
            "delivery_info": {"exchange": "", "routing_key": queue.name},
            "priority": priority,
            "body_encoding": "base64",
        },
        push=cast("Any", engine.transport).pusher(queue.name, priority),
    )


def _is_plain(
    app: Celery, options: Mapping[str, Any], message: task_message, routing: Mapping[str, Any]
) -> bool:
    conf, queue, headers = app.conf, routing.get("queue"), message.headers
    if conf.task_protocol == 1 or headers["eta"] or headers["expires"] or queue is None:
        return False
    if any(value is not None for key, value in routing.items() if key not in TEMPLATE_ROUTING):
        return False
    return (
        can_have_draft(app, {**options, "task_type": None})
        and app.amqp.sends_usual_messages
        and queue.exchange.type == "direct"
        and not (queue.expires or "x-expires" in (queue.queue_arguments or {}))
        and (routing.get("serializer") or conf.task_serializer) == "json"
        and JsonCodec.is_registered()
        and not conf.task_compression
        and conf.broker_read_url == conf.broker_write_url
        and not wants_task_calls(app.backend)
    )
