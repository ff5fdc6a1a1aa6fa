"""Register the Celery task that represents a native task."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from celery._bridge.execution.tracer import call_native_hooks
from celery.app.task import Task as CeleryTask
from taskmq import Task
from taskmq.frontend.tasks import batch_policy_of, check_arguments

from .body import Body
from .options import native_options, policy_needs_store, task_options
from .run import hooks_after
from .values import encode_arguments

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["counterpart_of", "name_in", "register_counterpart"]

logger = logging.getLogger("celery.app")


def counterpart_of(app: Celery, task: Task[..., Any]) -> Any:
    """The counterpart of ``task`` in a Celery app, registered on first use. As in Celery, only a
    shared task finalizes the app."""
    known = app.tasks if task._app is None else app._tasks
    if (found := known.get(name_in(app, task))) is not None and app.finalized:
        return found
    with app._finalize_mutex:  # Other threads wait until it is bound.
        return found or register_counterpart(app, task)


def name_in(app: Celery, task: Task[..., Any]) -> str:
    """The task's name. An app's class can have its own rule for tasks without ``name=``."""
    name: str = vars(task).get("name") or task.name
    if not task._taskmq_spec.has_default_name:
        return name
    module, _, function = name.rpartition(".")
    return app.gen_task_name(function, module)


def register_counterpart(app: Celery, task: Task[..., Any], *, is_observed: bool = False) -> Any:
    """Register the counterpart of ``task`` in a Celery app. An existing task of that name is
    kept. ``is_observed`` says that signal handlers may read its results."""
    if batch_policy_of(task) is not None:
        logger.warning("Task %s gets one item per call: batches need a taskmq.App", task.name)
    spec = task._taskmq_spec
    options = dict(spec.celery_options) | task_options(app, task.policy)
    base: Any = spec.celery_base or app.Task
    if spec.converter is not None or policy_needs_store(task.policy):
        # Only where it is needed: an overridden apply_async makes canvases advance step by step.
        options["apply_async"] = _apply_async(base, task)
    options["delays_hooks"] = bool(spec.hooks) and base.__call__ is not CeleryTask.__call__
    if options["delays_hooks"]:
        options["__call__"] = hooks_after(base.__call__)
    options["stores_before_hooks"] = is_observed or bool(spec.hooks - {"before_start"})
    if options["stores_before_hooks"]:
        inherited = {
            "on_success": base.on_success,
            "on_failure": base.on_failure,
            "on_retry": base.on_retry,
        }
        for name, hook in inherited.items():
            options[name] = _after_native_hooks(options.get(name, hook))
    if spec.declared is not None and spec.injection is None:
        options["__header__"] = app.type_checker(spec.declared, bound=spec.is_bound)
    else:
        options["__header__"] = staticmethod(lambda *a, **k: check_arguments(task, a, k))
    options["__hash__"] = lambda celery_task: hash(task)  # The two are equal.
    body = Body(task)
    options |= {"name": name_in(app, task), "base": base, "bind": body.is_method, "native": task}
    body.celery_task = app._task_from_fun(body, **options)
    return body.celery_task


def _after_native_hooks(inherited: Callable[..., Any]) -> Callable[..., Any]:
    def hook(celery_task: Any, /, *args: Any, **kwargs: Any) -> Any:
        call_native_hooks(celery_task.request)
        return inherited(celery_task, *args, **kwargs)

    return hook


def _apply_async(base: Any, task: Task[..., Any]) -> Callable[..., Any]:
    def apply_async(
        self: Any, args: Any = None, kwargs: Any = None, task_id: str | None = None, **options: Any
    ) -> Any:
        args, kwargs = tuple(args or ()), dict(kwargs or {})
        if policy_needs_store(task.policy) and not self.app.conf.task_always_eager:
            chosen = native_options(self.app, task.name, {**options, "task_id": task_id})
            return self.AsyncResult(task.call(*args, **kwargs).options(**chosen).submit().id)
        if (
            task_id is not None
        ):  # By keyword: an override may take only args and kwargs by position.
            options["task_id"] = task_id
        return base.apply_async(self, *encode_arguments(task, args, kwargs), **options)

    return apply_async
