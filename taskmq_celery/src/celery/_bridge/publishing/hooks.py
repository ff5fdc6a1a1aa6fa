"""Detect code that takes part in publishing: signals, overrides, patches and router functions."""

from __future__ import annotations

from types import FunctionType
from typing import TYPE_CHECKING, Any

from celery import signals
from celery.app import routes
from celery.app.routes import MapRoute, Router

from .patched_producer import is_patched

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("has_publish_hooks", "is_observed")

OUR_FILES = routes.__file__.removesuffix("routes.py")
"""The folder of `celery.app`, where the methods that an application may replace are defined."""
TASK_METHODS = ("apply_async", "shadow_name")


def is_observed() -> bool:
    """Whether a signal receiver or a patched producer sees each message."""
    return bool(
        signals.before_task_publish.receivers
        or signals.after_task_publish.receivers
        or is_patched()
    )


def has_publish_hooks(app: Celery) -> bool:
    """Whether it can matter when, and in which task's context, a canvas step is published."""
    amqp = app.amqp
    if is_observed() or signals.task_sent.receivers or _is_replaced(app, "send_task"):
        return True
    if app.conf.get("taskmq_stepwise") or app.conf.task_inherit_parent_priority:
        return True
    if not (amqp.makes_usual_messages and amqp.sends_usual_messages):
        return True
    router = amqp.router
    if type(router) is not Router or any(type(route) is not MapRoute for route in router.routes):
        return True
    tasks = list(app._tasks.values())
    return any(_is_replaced(task, name) for task in tasks for name in TASK_METHODS)


def _is_replaced(instance: Any, name: str) -> bool:
    """Judged by the method's file, since a wrapper takes the name and module of what it wraps."""
    method = vars(instance).get(name) or getattr(instance.__class__, name, None)
    return type(method) is not FunctionType or not method.__code__.co_filename.startswith(OUR_FILES)
