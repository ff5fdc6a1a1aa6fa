"""Decide whether a canvas on Redis may become a native workflow.

It may if the caller knows all its tasks, and every option and setting in play is listed here. The
lists hold what the comparison with Celery (``make differential``) finds no difference for. Any
other canvas travels in messages, so an option that is missing here costs speed and nothing else.
So does a canvas with a queue that no taskmq worker serves.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from types import MethodType
from typing import TYPE_CHECKING, Any

from celery._bridge.publishing.hooks import app_hook, task_hook
from celery._bridge.publishing.served_queues import missing_worker
from celery.utils.sequences import is_concrete
from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq.base.celery.settings import SETTINGS
from taskmq_celery.codec import JsonCodec
from taskmq_celery.graph.signatures import GROUP, listed

from .walking import available, is_canvas

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("reason_against_workflow", "reason_of_task")

OPTIONS = frozenset(
    {"task_id", "root_id", "group_id", "group_index", "chord", "reply_to"}
    | {"link", "link_error", "replaced_task_nesting", "app"}
    | {"queue", "priority", "serializer", "ignore_result", "time_limit", "soft_time_limit"}
    | {"retry", "retry_policy"}
)
"""Of a call, a signature, a task or a route."""
SETTING_PREFIXES = (
    "result_accept_content",
    "result_backend",
    "result_cache_max",
    "result_chord_",
    "result_exchange",
    "result_expires",
    "result_extended",
    "result_failure_expires",
    "result_persistent",
    "task_acks_",
    "task_always_eager",
    "task_annotations",
    "task_create_missing_queue",
    "task_default_exchange",
    "task_default_priority",
    "task_default_queue",
    "task_default_rate_limit",
    "task_default_routing_key",
    "task_eager_propagates",
    "task_ignore_result",
    "task_publish_retry",
    "task_queue",
    "task_reject_on_worker_lost",
    "task_remote_tracebacks",
    "task_retry_on_worker_lost",
    "task_routes",
    "task_soft_time_limit",
    "task_store_",
    "task_time_limit",
    "task_track_started",
)
"""The settings for tasks and results that may have any value. The others need their default."""
REQUIRED_DEFAULTS = {
    name: setting.default
    for name, setting in SETTINGS.items()
    if name.startswith(("task_", "result_")) and not name.startswith(SETTING_PREFIXES)
}
BACKEND_PACKAGES = ("celery.", "django_celery_results.")
CANVAS_METHODS = ("apply_chord", "on_chord_part_return", "chord_error_from_stack")
"""The methods of a result backend that a native workflow does not call."""
DEFAULT_STRATEGY = "celery.worker.strategy:default"


def reason_against_workflow(app: Celery, canvas: Mapping[str, Any]) -> str | None:
    """Describe the first thing about a canvas that is not on the lists, or a missing worker."""
    if reason := _reason_of_app(app):
        return reason
    checked: set[str] = set()
    for part in _parts(canvas):
        if part is None:
            return "its tasks come from a slow generator"
        if reason := _reason_of_options(part["options"], "it"):
            return reason
        has_own_errback = part["task"] == GROUP and part["options"].get("link_error")
        if has_own_errback and follows_5_6(app.conf, Choice.GROUP_BODY_ERRBACKS):
            return "a group has the option link_error"
        if part["task"] not in checked and not is_canvas(part):
            checked.add(part["task"])
            if reason := reason_of_task(app, part["task"]):
                return reason
    return missing_worker(app, canvas)


def _reason_of_app(app: Celery) -> str | None:
    """Describe a setting, a hook or a replaced part of Celery that applies to every canvas."""
    if hook := app_hook(app):
        return hook
    conf, backend = app.conf, app.backend
    for name, default in REQUIRED_DEFAULTS.items():
        if conf[name] != default:
            return f"{conf.spelling_of(name)} is set"
    if not JsonCodec.is_registered():
        return "the json serializer is replaced"
    for name in CANVAS_METHODS:
        if not _is_from(getattr(backend, name), BACKEND_PACKAGES):
            return f"the result backend overrides {name}"
    unlock = app._tasks.get("celery.chord_unlock")
    if unlock is not None and not unlock.__module__.startswith("celery."):
        return "the app has its own celery.chord_unlock"
    return None


def reason_of_task(app: Celery, name: str) -> str | None:
    """Describe something in a task's definition or route that is not on the lists."""
    task = app._tasks.get(name)
    if task is None:
        return f"{name} is not registered in this process"
    if hook := task_hook(app, name):
        return hook
    if task.Strategy != DEFAULT_STRATEGY:
        return f"{name} has its own Strategy"
    if task.backend is not app.backend:
        return f"{name} has its own result backend"
    if not task.trail:
        return f"{name} has trail=False"
    route = app.amqp.router.query_router_for(name, (), {}, {}, task)
    return _reason_of_options(task._get_exec_options(), name) or _reason_of_options(
        route, f"the route of {name}"
    )


def _reason_of_options(options: Mapping[str, Any], subject: str) -> str | None:
    for name, value in options.items():
        if value is None:
            continue
        if name not in OPTIONS:
            return f"{subject} has the option {name}"
        if name == "queue" and not isinstance(value, str):
            return f"{subject} has a queue that is not a name"
        if name == "serializer" and value != "json":
            return f"{subject} has the serializer {value}"
    return None


def _parts(signature: Mapping[str, Any]) -> Iterator[Mapping[str, Any] | None]:
    """A signature, and every signature in it or linked to it. ``None`` stands for the rest of a
    slow generator."""
    yield signature
    nested: list[Iterable[Any]] = [listed(signature["options"].get("link"))]
    if is_canvas(signature):
        found = map(signature["kwargs"].get, ("tasks", "header", "body"))
        nested += [[each] if isinstance(each, Mapping) else each for each in found if each]
    for members in nested:
        for member in available(members):
            yield from _parts(member)
        if not is_concrete(members):
            yield None


def _is_from(method: object, packages: tuple[str, ...]) -> bool:
    """Judged by the function's globals, since a wrapper takes the module of what it wraps."""
    if type(method) is not MethodType or hasattr(method.__func__, "__wrapped__"):
        return False
    return str(method.__func__.__globals__.get("__name__")).startswith(packages)
