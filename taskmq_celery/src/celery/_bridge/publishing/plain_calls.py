"""What the templates of Redis and RabbitMQ messages have in common.

The first call of a task with given options goes through kombu. Later ones fill in a template of
that message. Anything that could observe the difference (a signal, a patched method, a router
function, the caller's own producer) keeps calls on kombu's path.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from kombu.entity import maybe_delivery_mode
from kombu.utils.json import JSONEncoder

from taskmq_celery.codec import JsonCodec
from taskmq_celery.wire.mode import mode_of

from .message_builder import BuiltMessage

if TYPE_CHECKING:
    from celery.app.amqp import AMQP
    from celery.app.base import Celery

__all__ = ("call_headers", "delivery_mode_of", "encode_body", "is_plain")

NO_CANVAS = dict.fromkeys(("callbacks", "errbacks", "chain", "chord"))
TEMPLATE_ROUTING = frozenset({"queue", "priority", "serializer"})

_encode_json = JSONEncoder().encode


def is_plain(app: Celery, built: BuiltMessage) -> bool:
    """Whether a message is uncompressed JSON that goes straight to one queue, and the app sends
    all such calls as messages."""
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
        and mode_of(app).sends_task_messages
    )


def delivery_mode_of(app: Celery, queue: Any) -> int:
    mode: int = maybe_delivery_mode(
        queue.exchange.delivery_mode or app.conf.task_default_delivery_mode
    )
    return mode


def call_headers(amqp: AMQP, args: Any, kwargs: Any, options: Mapping[str, Any]) -> dict[str, Any]:
    """The headers that differ between the calls of one template."""
    task_id = options["task_id"]
    return {
        "id": task_id,
        "root_id": options["root_id"] or task_id,
        "parent_id": options["parent_id"],
        "group": options["group_id"],
        "group_index": options["group_index"],
        "argsrepr": amqp._repr(args, amqp.argsrepr_maxsize),
        "kwargsrepr": amqp._repr(kwargs, amqp.kwargsrepr_maxsize) if kwargs else "{}",
    }


def encode_body(args: Any, kwargs: Any) -> bytes:
    return _encode_json((args, kwargs, NO_CANVAS)).encode()
