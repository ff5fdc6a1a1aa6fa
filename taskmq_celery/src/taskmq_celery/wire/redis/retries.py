"""Keep a retry's message in its job, as if a worker had already taken it from its list."""

from __future__ import annotations

import base64

from kombu.compression import compress
from kombu.utils.json import dumps
from kombu.utils.uuid import uuid
from msgspec.structs import replace

from taskmq import TaskContext
from taskmq.errors import MessageError
from taskmq.jobs.envelope import Sealed
from taskmq.transports.redis.lists.inbound import wrap_message
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.messages import BrokerMessage
from taskmq_celery.wire.send_time import PROPERTY, continuing, stamp

from .settings import list_layout

__all__ = ["as_taken_message"]


def as_taken_message(app: CeleryApp, ctx: TaskContext, message: BrokerMessage) -> Sealed | None:
    """The running job's envelope around this message; ``None`` if its headers are not strict JSON.

    It has the send time of the first attempt, so the same revocations apply to it.
    """
    method = message.headers.get("compression")
    body = compress(message.body, method)[0] if method else message.body
    properties = {
        **message.properties,
        "delivery_info": message.delivery_info,
        "body_encoding": "base64",
        "delivery_tag": uuid(),
    }
    del properties[PROPERTY]
    if ctx.envelope.sent_at:
        with continuing(ctx):
            properties[PROPERTY] = stamp(ctx.envelope.sent_at)
    fields = {
        "body": base64.b64encode(body).decode(),
        "content-encoding": message.content_encoding,
        "content-type": message.content_type,
        "headers": message.headers,
        "properties": properties,
    }
    ttl = list_layout(app).result_ttl
    job = replace(ctx.envelope, priority=ctx.delivery.priority, result_ttl=ttl)
    try:
        return wrap_message(job, dumps(fields).encode())
    except MessageError:
        return None
