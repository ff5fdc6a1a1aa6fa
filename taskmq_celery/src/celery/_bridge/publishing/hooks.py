"""Detect code that takes part in publishing: signals, overrides, patches and router functions."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping
from types import FunctionType
from typing import TYPE_CHECKING, Any

from kombu import messaging

from celery import signals
from celery.utils.sequences import is_concrete
from taskmq.base.introspection.signatures import signature_of
from taskmq_celery.configuration.task_options import has_options
from taskmq_celery.graph.signatures import CHAIN, CHORD, GROUP, SLOW, Signature, listed

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = (
    "app_hook",
    "has_successor_hook",
    "is_observed",
    "is_patched",
    "publish_hook",
    "task_hook",
    "task_hooks",
)

_CODE_FILE = (lambda: None).__code__.co_filename  # unlike `__file__` in a frozen program
OUR_FILES = _CODE_FILE.rpartition("_bridge")[0] + f"app{os.sep}"
"""The folder of `celery.app`, where the methods that an application may replace are defined."""
TASK_METHODS = ("apply_async", "shadow_name")
PRODUCER_METHODS = ("publish", "_publish")
PRODUCER_FILE = messaging.Producer.__init__.__code__.co_filename
SIGNALS = (signals.before_task_publish, signals.after_task_publish, signals.task_sent)
SUCCESSOR_OPTIONS = ("link", "link_error", "chain", "chord")
KEYS = ("concurrency_key", "rate_key", "fair_key")


def is_observed() -> bool:
    """Whether a signal receiver or a patched producer sees each message."""
    return bool(
        signals.before_task_publish.receivers
        or signals.after_task_publish.receivers
        or is_patched()
    )


def is_patched() -> bool:
    """Whether a publishing method of ``kombu.Producer`` has been replaced."""
    methods = vars(messaging.Producer)
    for name in PRODUCER_METHODS:
        # Judge by the code's file: a wrapper may copy the name and module of the original.
        found = methods.get(name)
        if type(found) is not FunctionType or found.__code__.co_filename != PRODUCER_FILE:
            return True
    return False


def publish_hook(app: Celery, signatures: Iterable[Signature]) -> str | None:
    """Describe a hook that applies to a task of these signatures or of their successors.

    With such a hook it matters when, and in which task's context, each step is published.
    """
    if hook := app_hook(app) or _key_from_result(app, signatures):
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
    if amqp.has_router_function:
        return "task_routes has a router function"
    # The built-in tasks stand for the tasks that only the workers have registered.
    return _signal_hook(None) or _override(app._tasks.get(CHORD), "the app's task class")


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


def _key_from_result(app: Celery, signatures: Any) -> str | None:
    """Describe a task whose key uses the previous result, and so cannot be published before it."""
    names = {name for name, task in list(app._tasks.items()) if _keys_first_argument(task)}
    if not names:
        return None
    found = next((name for name in _receivers(signatures) if name in names), None)
    return found and f"a key of {found} uses the result of the task before it"


def _keys_first_argument(task: object) -> bool:
    if not has_options(task):
        return False
    from taskmq.jobs.limits import template_names

    first = next(iter(signature_of(task.run).parameters), None)
    templates = [(task.taskmq or {}).get(key) for key in KEYS]
    return any(first in template_names(each) for each in templates if isinstance(each, str))


def _receivers(signatures: Any, *, is_fed: bool = False, is_chain: bool = False) -> Iterator[str]:
    """The names of the tasks that get a result. A generator is not read."""
    if isinstance(signatures, Mapping):
        signatures = listed(signatures)
    for position, each in enumerate(signatures if signatures and is_concrete(signatures) else ()):
        gets_result = (is_fed or (is_chain and position > 0)) and not each.get("immutable")
        name, parts, options = each["task"], each.get("kwargs", {}), each.get("options", {})
        if name in (CHAIN, GROUP, CHORD):
            first = parts.get("header" if name == CHORD else "tasks")
            yield from _receivers(first, is_fed=gets_result, is_chain=name == CHAIN)
            yield from _receivers(parts.get("body"), is_fed=True)
        elif gets_result:
            yield name
        for option in ("link", "chain", "chord"):
            yield from _receivers(options.get(option), is_fed=True)
