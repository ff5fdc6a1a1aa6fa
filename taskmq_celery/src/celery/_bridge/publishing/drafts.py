"""Cache the job for repeated calls that differ only in their id and arguments.

Most calls have no options, or the same ones each time. The job is built once, as a draft, and each
call copies it. Each task has one draft, from its last such call, until one of its inputs changes.

A call has no draft if it has successors, a router function, or an option that is not a plain value.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from celery._bridge.engine import CeleryEngine
from celery._bridge.publishing.submission import model_for
from celery.app.routes import MapRoute, Router
from taskmq_celery.message import are_listed

if TYPE_CHECKING:
    from celery.app.base import Celery
    from taskmq_celery.message import Message

__all__ = ("Draft", "can_have_draft", "draft_of", "keep_draft", "sources_of")

PLAIN = frozenset({str, int, float, bool, type(None)})
"""The option types for which equal values mean the same job."""
MOST = 1000
"""The most drafts that are kept, since an application may generate task names."""

SETTINGS = (
    "task_default_priority",
    "task_default_queue",
    "task_send_sent_event",
    "task_serializer",
    "task_compression",
)
"""The inputs of a message. If they cannot change unnoticed, each change rebuilds the engine, which
drops its drafts."""


class Draft(NamedTuple):
    """What calls of one task have in common."""

    model: Any
    """For `celery._bridge.publishing.submission.like`."""
    ignored: bool
    """Whether the result is ignored."""
    options: Mapping[str, Any]
    listed: bool
    """Whether the arguments are given as a list."""
    queue: str
    sources: tuple[Any, ...]


def draft_of(
    engine: CeleryEngine, app: Celery, name: str, task: Any, args: Any, options: Mapping[str, Any]
) -> Draft | None:
    """The draft for a call with these options, if there is one and it still holds. ``task`` is the
    one that was called, ``None`` for a call by name."""
    found: Draft | None = engine.drafts.get(name)
    if found is None or found.options != options or found.listed != are_listed(args):
        return None
    return found if found.sources == sources_of(app, name, task, found.queue) else None


def can_have_draft(app: Celery, options: Mapping[str, Any]) -> bool:
    """Whether all calls with these options are alike."""
    if not PLAIN.issuperset(map(type, options.values())) or options["eta"] is not None:
        return False
    if isinstance(options["expires"], str):
        return False  # an instant, perhaps in the zone of the app
    router = app.amqp.router
    if type(router) is not Router or any(type(route) is not MapRoute for route in router.routes):
        return False
    return app.amqp.makes_usual_messages and not app.conf.task_send_sent_event


def keep_draft(
    engine: CeleryEngine, app: Celery, task: Any, options: Mapping[str, Any], message: Message
) -> Draft:
    """Build and cache the draft for calls like the one that produced this message."""
    made = Draft(
        model_for(app, engine, message),
        message.ignore_result,
        options,
        are_listed(message.args),
        message.queue,
        sources_of(app, message.task, task, message.queue),
    )
    if len(engine.drafts) >= MOST:
        engine.drafts.clear()
    engine.drafts[message.task] = made
    return made


def sources_of(app: Celery, name: str, task: Any, queue: str) -> tuple[Any, ...]:
    """The inputs of a message, apart from the options of its call."""
    amqp, conf, known = app.amqp, app.conf, app._tasks.get(name)
    return (
        task,
        known,
        getattr(known, "ignore_result", None),
        amqp.router,
        amqp.as_task_v2,
        amqp.queues.get(queue),
        tuple(conf[name] for name in SETTINGS) if conf.is_live else None,
    )
