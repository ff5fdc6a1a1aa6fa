"""Detect code that takes part in publishing: signals, overrides, patches and router functions."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from types import FunctionType
from typing import TYPE_CHECKING, Any

from celery import signals
from celery.app import routes
from celery.app.routes import MapRoute, Router
from celery.utils.sequences import is_concrete
from taskmq_celery.graph.compiler import SLOW
from taskmq_celery.graph.signatures import CHAIN, CHORD, GROUP, Signature, listed

from .patched_producer import is_patched
from .result_keys import key_from_result

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = (
    "app_hook",
    "has_router_function",
    "has_successor_hook",
    "is_observed",
    "publish_hook",
    "task_hook",
    "task_hooks",
)

OUR_FILES = routes.__file__.removesuffix("routes.py")
"""The folder of `celery.app`, where the methods that an application may replace are defined."""
TASK_METHODS = ("apply_async", "shadow_name")
SIGNALS = (signals.before_task_publish, signals.after_task_publish, signals.task_sent)
SUCCESSOR_OPTIONS = ("link", "link_error", "chain", "chord")


def is_observed() -> bool:
    """Whether a signal receiver or a patched producer sees each message."""
    return bool(
        signals.before_task_publish.receivers
        or signals.after_task_publish.receivers
        or is_patched()
    )


def publish_hook(app: Celery, signatures: Iterable[Signature]) -> str | None:
    """Describe a hook that applies to a task of these signatures or of their successors.

    With such a hook it matters when, and in which task's context, each step is published.
    """
    if hook := app_hook(app) or key_from_result(app, signatures):
        return hook
    hooks = task_hooks(app)
    if not hooks and not _has_receivers():
        return None
    for name in _task_names(signatures):
        if name is None:
            return next(iter(hooks.values()), "a publish signal has a receiver")
        if hook := hooks.get(name) or _signal_hook(name):
            return hook
    return None


def has_successor_hook(app: Celery, successors: Iterable[Signature]) -> bool:
    """Like `publish_hook`, for the few successors of a running task. Its cost does not grow with
    the number of registered tasks."""
    names = filter(None, _task_names(list(successors)))
    return bool(app_hook(app)) or any(task_hook(app, name) for name in names)


def task_hook(app: Celery, name: str) -> str | None:
    """Describe a hook that applies to this task in particular."""
    return _override(app._tasks.get(name), name) or _signal_hook(name)


def app_hook(app: Celery) -> str | None:
    """Describe a hook that applies to every task."""
    amqp = app.amqp
    for setting in ("taskmq_stepwise", "task_inherit_parent_priority"):
        if app.conf.get(setting):
            return f"{setting} is set"
    if is_patched():
        return "kombu's Producer is patched"
    if _is_replaced(app, "send_task"):
        return "the app overrides send_task"
    if not (amqp.makes_usual_messages and amqp.sends_usual_messages):
        return "the app overrides app.amqp"
    if has_router_function(app):
        return "task_routes has a router function"
    # The built-in tasks stand for the tasks that only the workers have registered.
    return _signal_hook(None) or _override(app._tasks.get(CHORD), "the app's task class")


def has_router_function(app: Celery) -> bool:
    """Whether code, and not only a table, chooses the routes."""
    router = app.amqp.router
    return type(router) is not Router or any(type(route) is not MapRoute for route in router.routes)


def task_hooks(app: Celery) -> dict[str, str]:
    """Describe the hook of each registered task that has one."""
    hooks = {name: _override(task, name) for name, task in list(app._tasks.items())}
    if _has_receivers():
        hooks = {name: hook or _signal_hook(name) for name, hook in hooks.items()}
    return {name: hook for name, hook in hooks.items() if hook}


def _has_receivers() -> bool:
    return any(signal.receivers for signal in SIGNALS)


def _signal_hook(sender: str | None) -> str | None:
    for signal in SIGNALS:
        if signal.has_listeners(sender):
            return f"{signal.name} has a receiver" + (f" for {sender}" if sender else "")
    return None


def _override(task: object, subject: str) -> str | None:
    for method in () if task is None else TASK_METHODS:
        if _is_replaced(task, method):
            return f"{subject} overrides {method}"
    return None


def _is_replaced(instance: object, name: str) -> bool:
    """Judged by the method's file, since a wrapper takes the name and module of what it wraps."""
    method = vars(instance).get(name) or getattr(instance.__class__, name, None)
    return type(method) is not FunctionType or not method.__code__.co_filename.startswith(OUR_FILES)


def _task_names(signatures: Any) -> Iterator[str | None]:
    """Every task that the signatures can start. ``None`` stands for the rest of a slow generator,
    which is not waited for."""
    for signature in listed(signatures) if isinstance(signatures, Mapping) else signatures or ():
        if signature["task"] in (CHAIN, GROUP, CHORD):
            for part in ("tasks", "header", "body"):
                yield from _task_names(signature.get("kwargs", {}).get(part))
        else:
            yield signature["task"]
        for option in SUCCESSOR_OPTIONS:
            yield from _task_names(signature.get("options", {}).get(option))
        if not is_concrete(signatures) and signatures.pace > SLOW:
            yield None
