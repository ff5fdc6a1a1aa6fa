"""Fast path for Redis: push repeated plain calls straight to kombu's list.

The first call of a task with given options goes through kombu, which declares the queue. Later
ones fill in a template of that message. Anything that could observe the difference (a signal, a
patched method, a router function, the caller's own producer) keeps calls on kombu's path.
"""

from __future__ import annotations

import base64
import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, cast

import msgspec
from kombu.entity import maybe_delivery_mode
from kombu.utils.json import JSONEncoder

from celery import signals
from celery._bridge.engine import engine_for
from taskmq_celery.codec import JsonCodec
from taskmq_celery.wire.mode import wire_of

from .message_builder import BuiltMessage
from .message_publishing import wants_task_calls
from .route import Form
from .templates import Sent, keep_template

if TYPE_CHECKING:
    from celery.app.base import Celery
    from taskmq_celery.wire.redis.transport import RedisWire

__all__ = ("keep_list_template",)

NO_CANVAS = dict.fromkeys(("callbacks", "errbacks", "chain", "chord"))
TEMPLATE_ROUTING = frozenset({"queue", "priority", "serializer"})

_encode_body = JSONEncoder().encode
_encode_payload = msgspec.json.Encoder().encode


def keep_list_template(
    app: Celery, name: str, options: Mapping[str, Any], built: BuiltMessage
) -> None:
    """Remember a message that kombu has published, if later calls can be made from it."""
    wire = wire_of(app)
    if wire.broker != "redis" or not wire.tasks or not _is_plain(app, built):
        return
    amqp, queue, priority = app.amqp, built.routing["queue"], built.routing.get("priority") or 0
    push = cast("RedisWire", engine_for(app).transport).pusher(queue.name, priority)
    mode = queue.exchange.delivery_mode or app.conf.task_default_delivery_mode
    shared_headers, ignored = dict(built.message.headers), bool(options.get("ignore_result"))
    shared_properties = {
        "delivery_mode": maybe_delivery_mode(mode),
        "delivery_info": {"exchange": "", "routing_key": queue.name},
        "priority": priority,
        "body_encoding": "base64",
    }

    def send(args: Any, kwargs: Any, options: Mapping[str, Any]) -> Sent | None:
        if signals.task_sent.receivers or not amqp.sends_usual_messages:
            return None
        task_id = options["task_id"]
        headers = {
            **shared_headers,
            "id": task_id,
            "root_id": options["root_id"] or task_id,
            "parent_id": options["parent_id"],
            "group": options["group_id"],
            "group_index": options["group_index"],
            "argsrepr": amqp._repr(args, amqp.argsrepr_maxsize),
            "kwargsrepr": amqp._repr(kwargs, amqp.kwargsrepr_maxsize) if kwargs else "{}",
        }
        properties = {
            **shared_properties,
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
            return None
        return Sent(task_id, ignored, True) if push(message, payload) else None

    keep_template(app, name, options, queue.name, Form.MESSAGE, send)


def _is_plain(app: Celery, built: BuiltMessage) -> bool:
    conf, routing, headers = app.conf, built.routing, built.message.headers
    queue = routing.get("queue")
    if conf.task_protocol == 1 or headers["eta"] or headers["expires"] or queue is None:
        return False
    if any(value is not None for key, value in routing.items() if key not in TEMPLATE_ROUTING):
        return False
    return (
        app.amqp.sends_usual_messages
        and queue.exchange.type == "direct"
        and not (queue.expires or "x-expires" in (queue.queue_arguments or {}))
        and (routing.get("serializer") or conf.task_serializer) == "json"
        and JsonCodec.is_registered()
        and not conf.task_compression
        and conf.broker_read_url == conf.broker_write_url
        and not wants_task_calls(app.backend)
    )
