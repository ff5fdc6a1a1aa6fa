"""Decide in which form a call is published. `celery.canvas.route` does the same for a canvas."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from enum import Enum
from typing import TYPE_CHECKING, Any, NamedTuple

from taskmq_celery.configuration.task_options import check_store, has_options
from taskmq_celery.wire.mode import is_signed, mode_of

from .hooks import publish_hook
from .message_builder import INDEPENDENT
from .stepwise import in_steps, is_captured

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("AFTER_MESSAGE", "AFTER_STEP", "Form", "Route", "as_messages", "in_messages", "route_of")

AFTER_STEP = "it continues a stepwise canvas"
AFTER_MESSAGE = "it continues a canvas that travels in messages"
HAS_OPTIONS = "its taskmq={...} options need the job store"


class Form(Enum):
    """The forms in which work is published."""

    MESSAGE = "Celery messages in the broker"
    STEP = "Celery messages in the job store, each published by the step before"
    JOB = "native jobs"


class Route(NamedTuple):
    """The form of one publish, and the reason for it."""

    form: Form
    reason: str


_in_messages: ContextVar[bool] = ContextVar("in_messages", default=False)
in_messages = _in_messages.get
"""Whether the caller is inside `as_messages`."""


@contextmanager
def as_messages() -> Iterator[None]:
    """Publish everything as Celery messages in this block, whatever ``taskmq_wire`` says."""
    token = _in_messages.set(True)
    try:
        yield
    finally:
        _in_messages.reset(token)


def route_of(app: Celery, name: str, options: Mapping[str, Any]) -> Route:
    """The route of one task and the successors in its options. Raises `taskmq.ConfigError`."""
    route, task = _usual_route(app, name, options), app._tasks.get(name)
    if not has_options(task):
        return route
    check_store(app, task)
    if options.get(INDEPENDENT) and not is_signed(app.conf):
        return Route(Form.JOB, HAS_OPTIONS)
    return Route(Form.STEP, HAS_OPTIONS) if route.form is Form.MESSAGE else route


def _usual_route(app: Celery, name: str, options: Mapping[str, Any]) -> Route:
    mode = mode_of(app)
    if is_captured(options.get("task_id")):
        return Route(Form.STEP, AFTER_STEP)
    if mode.sends_canvas_messages:
        return Route(Form.MESSAGE, mode.reason)
    if in_steps():
        return Route(Form.STEP, AFTER_STEP)
    if in_messages():
        return Route(Form.MESSAGE if mode.has_celery_queues else Form.STEP, AFTER_MESSAGE)
    links = options.get("link")
    if mode.sends_task_messages and not (links and app.conf.get("taskmq_stepwise")):
        return Route(Form.MESSAGE, "Celery workers can run them")
    has_successors = links or options.get("chain")
    if has_successors and (hook := publish_hook(app, [{"task": name, "options": options}])):
        return Route(Form.STEP, hook)
    return Route(Form.JOB, mode.reason)
