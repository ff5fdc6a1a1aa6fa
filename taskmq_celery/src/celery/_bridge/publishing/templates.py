"""Cache the message for repeated calls that differ only in their id, arguments and delay.

Most calls have no options, or the same ones each time. Each task keeps one template, from its last
such call, until one of its inputs changes. A template is filled into a job for the store
(`job_publishing`), or into a message (`redis_publishing`, `amqp_publishing`).

A call has no template if it has successors, a router function, ``taskmq={...}`` options, or an
option that is not a plain value. The first message of its kind goes through kombu. So do later ones
if anything could observe the difference: a signal, a patched method or the caller's own producer.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from kombu.entity import maybe_delivery_mode
from kombu.utils.json import JSONEncoder

from taskmq_celery.codec import JsonCodec
from taskmq_celery.wire.mode import awaits_lua_probe, mode_of

from .message_builder import INDEPENDENT, BuiltMessage
from .route import Form, in_messages

if TYPE_CHECKING:
    from celery.app.amqp import AMQP
    from celery.app.base import Celery

__all__ = (
    "Sent",
    "call_headers",
    "can_have_template",
    "delivery_mode_of",
    "encode_body",
    "find_template",
    "is_plain",
    "keep_template",
)

PLAIN = frozenset({str, int, float, bool, type(None)})
"""The option types for which equal values mean the same message."""
MAX_TEMPLATES = 1000
"""A bound, because an application may generate unlimited task names."""

SETTINGS = (
    "task_default_priority",
    "task_default_queue",
    "task_send_sent_event",
    "task_serializer",
    "task_compression",
)
"""The settings that a message depends on. They are compared at each call only if they can change
unnoticed; otherwise the revision of the settings is."""

PER_CALL = {
    Form.JOB: dict.fromkeys(("task_id", "producer")),
    Form.MESSAGE: dict.fromkeys(
        (
            *("task_id", "root_id", "parent_id", "group_id", "group_index", "reply_to"),
            *("countdown", "eta"),
        )
    ),
}
"""The options that may differ between the calls that share a template."""
NO_CANVAS = dict.fromkeys(("callbacks", "errbacks", "chain", "chord"))
TEMPLATE_ROUTING = frozenset({"queue", "priority", "serializer"})

_encode_json = JSONEncoder().encode


class Sent(NamedTuple):
    """The outcome of a publish, for the caller."""

    id: str
    ignored: bool
    """Whether the result is ignored."""
    is_message: bool = False
    """Whether it waits in the broker, so that the engine has no record of it yet."""


Send = Callable[[Any, Any, Mapping[str, Any]], Sent | None]
"""Publishes a call, given its arguments and options. ``None``: it has to be built in full."""


class Template(NamedTuple):
    """How to publish calls of one task, and the inputs for which that holds."""

    send: Send
    form: Form
    per_call: Mapping[str, None]
    options: Mapping[str, Any]
    queue: str
    inputs: tuple[Any, ...]


def find_template(app: Celery, name: str, options: Mapping[str, Any]) -> Template | None:
    """The task's template, if it holds for a call with these options."""
    template: Template | None = app._templates.get(name)
    if template is None or template.options != {**options, **template.per_call}:
        return None
    if type(options["task_id"]) is not str or (template.form is Form.JOB and in_messages()):
        return None
    return template if template.inputs == _inputs(app, name, template.queue) else None


def can_have_template(app: Celery, name: str, options: Mapping[str, Any], form: Form) -> bool:
    """Whether all calls with these options give the same message."""
    shared = {**options, **PER_CALL[form], "task_type": None}
    if type(options["task_id"]) is not str or not PLAIN.issuperset(map(type, shared.values())):
        return False
    if shared["eta"] is not None or isinstance(options["expires"], str):
        return False  # a point in time, possibly in the app's zone
    if app.amqp.has_router_function or INDEPENDENT in options or awaits_lua_probe(app.conf):
        return False
    if PER_CALL[form].keys() & (app.amqp.router.lookup_route(name) or ()):
        return False  # a template would take them from the call alone
    return app.amqp.makes_usual_messages and not app.conf.task_send_sent_event


def keep_template(
    app: Celery, name: str, options: Mapping[str, Any], queue: str, form: Form, send: Send
) -> None:
    """Publish later calls of the task with these options through ``send``."""
    templates, per_call = app._templates, PER_CALL[form]
    if len(templates) >= MAX_TEMPLATES:
        templates.clear()
    inputs = _inputs(app, name, queue)
    templates[name] = Template(send, form, per_call, {**options, **per_call}, queue, inputs)


def _inputs(app: Celery, name: str, queue: str) -> tuple[Any, ...]:
    """The inputs of a message, apart from the options of its call."""
    amqp, conf, task = app.amqp, app.conf, app._tasks.get(name)
    return (
        task,
        None if task is None else task.ignore_result,
        amqp.router,
        amqp.as_task_v2,
        amqp.queues.get(queue),
        (conf.broker_write_url, *(conf[name] for name in SETTINGS)) if conf.is_live else None,
        conf.revision,
        os.getpid(),  # in the header ``origin``
    )


def is_plain(app: Celery, built: BuiltMessage) -> bool:
    """Whether a message is uncompressed JSON that goes straight to one queue, and the app sends
    all such calls as messages."""
    conf, routing, headers = app.conf, built.routing, built.message.headers
    queue = routing.get("queue")
    if conf.task_protocol == 1 or headers["expires"] or queue is None:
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
        "eta": amqp._eta(options["countdown"], options["eta"]),
        "root_id": options["root_id"] or task_id,
        "parent_id": options["parent_id"],
        "group": options["group_id"],
        "group_index": options["group_index"],
        "argsrepr": amqp._repr(args, amqp.argsrepr_maxsize),
        "kwargsrepr": amqp._repr(kwargs, amqp.kwargsrepr_maxsize) if kwargs else "{}",
    }


def encode_body(args: Any, kwargs: Any) -> bytes:
    return _encode_json((args, kwargs, NO_CANVAS)).encode()
