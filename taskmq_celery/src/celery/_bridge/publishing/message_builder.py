"""Route a call and build its task message. Every form of publishing starts here."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from celery._bridge.app.option_checks import check_call
from celery.utils.functional import maybe_list
from taskmq.base.celery.releases import Choice, follows_5_6

if TYPE_CHECKING:
    from celery.app.amqp import task_message
    from celery.app.base import Celery

__all__ = ("INDEPENDENT", "BuiltMessage", "arguments_of", "build_message")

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

INDEPENDENT = "taskmq_independent"
"""An option that ``send_task`` adds for a task with ``taskmq={...}``: whether the call has no
``task_id`` of the caller's, and no callbacks. Only such a call may be merged into another."""


class BuiltMessage(NamedTuple):
    """A task message, and the options of its call after routing."""

    message: task_message
    fields: dict[str, Any]
    """The options that went into the message."""
    routing: dict[str, Any]
    """The options for ``send_task_message``."""


def build_message(
    app: Celery,
    name: str,
    args: Any,
    kwargs: Any,
    options: Mapping[str, Any],
    create: Callable[..., task_message],
) -> BuiltMessage:
    """Route a call. ``create`` makes the message of one protocol, such as ``AMQP.as_task_v2``."""
    check_call(name, options)
    routing = dict(options)
    task_id, task = routing.pop("task_id"), routing.pop("task_type", None)
    routing.pop("producer", None)
    routing.pop(INDEPENDENT, None)
    fields = {key: routing.pop(key) for key in MESSAGE_FIELDS if key in routing}
    fields["callbacks"] = maybe_list(routing.pop("link", None))
    fields["errbacks"] = maybe_list(routing.pop("link_error", None))
    router = routing.pop("router", None) or app.amqp.router
    route_name = routing.pop("route_name", None) or name
    routing = router.route(routing, route_name, args, kwargs, task)
    for key in routing.keys() & MESSAGE_FIELDS:  # set by a route
        routed = routing.pop(key)
        if fields.get(key) is None:
            fields[key] = routed
    if routing.get("priority") is None:
        default = app.conf.task_default_priority
        is_by_name = task is None and default is not None
        is_ignored = is_by_name and follows_5_6(app.conf, Choice.SEND_TASK_OPTIONS)
        routing["priority"] = None if is_ignored else default
    if routing["priority"] is None:
        del routing["priority"]  # kombu then sends 0
    message = create(task_id, name, args, kwargs, **{**routing, **fields})
    for stamp in routing.pop("stamped_headers", None) or ():
        routing.pop(stamp, None)
    return BuiltMessage(message, fields, routing)


def arguments_of(args: Any, kwargs: Any) -> tuple[Any, Any]:
    """Normalize a call's arguments. Raises ``TypeError`` unless they are a sequence and a
    mapping."""
    args, kwargs = args or (), kwargs or {}
    if not isinstance(args, (list, tuple)):
        raise TypeError("task args must be a list or tuple")
    if not isinstance(kwargs, Mapping):
        raise TypeError("task keyword arguments must be a mapping")
    return args, kwargs
