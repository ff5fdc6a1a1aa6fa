"""Push repeated plain calls straight to kombu's list in Redis; see `templates`."""

from __future__ import annotations

import base64
import os
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from celery import signals
from taskmq_celery.wire.priorities import priority_step
from taskmq_celery.wire.redis.client import client_of
from taskmq_celery.wire.redis.settings import list_layout
from taskmq_celery.wire.send_time import PROPERTY, stamp

from .message_builder import BuiltMessage
from .message_publishing import wants_task_calls
from .republishing import unless_published
from .route import Form
from .templates import Sent, call_headers, delivery_mode_of, encode_body, keep_template

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("keep_list_template",)

_encode_payload = msgspec.json.Encoder().encode


def keep_list_template(
    app: Celery, name: str, options: Mapping[str, Any], built: BuiltMessage
) -> None:
    """Remember a plain message that kombu has published, if later calls can be made from it."""
    if wants_task_calls(app.backend):
        return
    amqp, queue, priority = app.amqp, built.routing["queue"], built.routing.get("priority") or 0
    client, lists = client_of(app), list_layout(app)
    key = lists.of(queue.name)[priority_step(lists.steps, priority)]
    shared_headers, ignored = dict(built.message.headers), bool(options.get("ignore_result"))
    shared_properties = {
        "delivery_mode": delivery_mode_of(app, queue),
        "delivery_info": {"exchange": "", "routing_key": queue.name},
        "priority": priority,
        "body_encoding": "base64",
    }

    def send(args: Any, kwargs: Any, options: Mapping[str, Any]) -> Sent | None:
        if signals.task_sent.receivers or not amqp.sends_usual_messages:
            return None
        task_id = options["task_id"]
        headers = {**shared_headers, **call_headers(amqp, args, kwargs, options)}
        properties = {
            **shared_properties,
            "correlation_id": task_id,
            "reply_to": options["reply_to"] or app.thread_oid,
            "delivery_tag": os.urandom(16).hex(),
            PROPERTY: stamp(),
        }
        try:
            message = {
                "body": base64.b64encode(encode_body(args, kwargs)).decode(),
                "content-encoding": "utf-8",
                "content-type": "application/json",
                "headers": headers,
                "properties": properties,
            }
            payload = _encode_payload(message)
        except Exception:  # kombu's path raises the error that callers expect
            return None
        pushed = unless_published(task_id, partial(client.push, key, message, payload))
        return None if pushed is False else Sent(task_id, ignored, True)

    keep_template(app, name, options, queue.name, Form.MESSAGE, send)
