"""Cache the message for repeated calls that differ only in their id and arguments.

Most calls have no options, or the same ones each time. Each task keeps one template, from its last
such call, until one of its inputs changes. A template is filled into a job for the store
(`job_publishing`), or into a message (`redis_publishing`, `amqp_publishing`).

A call has no template if it has successors, a router function, ``taskmq={...}`` options, or an
option that is not a plain value.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from celery._bridge.engine import engine_for

from .hooks import has_router_function
from .message_builder import INDEPENDENT
from .route import Form, in_messages

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("Sent", "can_have_template", "keep_template", "send_from_template")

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
        ("task_id", "root_id", "parent_id", "group_id", "group_index", "reply_to")
    ),
}
"""The options that may differ between the calls that share a template."""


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


def send_from_template(
    app: Celery, name: str, args: Any, kwargs: Any, options: Mapping[str, Any]
) -> Sent | None:
    """Publish a call if it matches its task's template."""
    template: Template | None = _templates(app).get(name)
    if template is None or template.options != {**options, **template.per_call}:
        return None
    if type(options["task_id"]) is not str or (template.form is Form.JOB and in_messages()):
        return None
    if template.inputs != _inputs(app, name, template.queue):
        return None
    return template.send(args, kwargs, options)


def can_have_template(app: Celery, options: Mapping[str, Any], form: Form) -> bool:
    """Whether all calls with these options give the same message."""
    shared = {**options, **PER_CALL[form], "task_type": None}
    if type(options["task_id"]) is not str or not PLAIN.issuperset(map(type, shared.values())):
        return False
    if options["eta"] is not None or isinstance(options["expires"], str):
        return False  # a point in time, possibly in the app's zone
    if has_router_function(app) or INDEPENDENT in options:
        return False
    return app.amqp.makes_usual_messages and not app.conf.task_send_sent_event


def keep_template(
    app: Celery, name: str, options: Mapping[str, Any], queue: str, form: Form, send: Send
) -> None:
    """Publish later calls of the task with these options through ``send``."""
    templates, per_call = _templates(app), PER_CALL[form]
    if len(templates) >= MAX_TEMPLATES:
        templates.clear()
    inputs = _inputs(app, name, queue)
    templates[name] = Template(send, form, per_call, {**options, **per_call}, queue, inputs)


def _templates(app: Celery) -> dict[str, Any]:
    """They are dropped with the engine. A caller on RabbitMQ may never need one."""
    return app._templates if app._engine is None else engine_for(app).templates


def _inputs(app: Celery, name: str, queue: str) -> tuple[Any, ...]:
    """The inputs of a message, apart from the options of its call."""
    amqp, conf, task = app.amqp, app.conf, app._tasks.get(name)
    return (
        task,
        None if task is None else task.ignore_result,
        amqp.router,
        amqp.as_task_v2,
        amqp.queues.get(queue),
        tuple(conf[name] for name in SETTINGS) if conf.is_live else None,
        conf.revision,
        os.getpid(),  # in the header ``origin``
    )
