"""Apply and check what a task's class declares, when an app registers the task."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from taskmq.base.introspection.overrides import check_signatures
from taskmq.base.name_advice import advice
from taskmq.errors import ConfigError

from .spec import HOOKS
from .task import POLICY, Task

__all__ = ["apply_own_options", "check_celery_options", "check_methods"]

CELERY_OPTIONS = {
    "autoretry_for": "retry",
    "default_retry_delay": "retry",
    "ignore_result": "store_result",
    "max_attempts": "retry",
    "max_retries": "retry",
    "retry_backoff": "retry",
    "retry_kwargs": "retry",
    "retry_on": "retry",
    "soft_time_limit": "timeout",
    "time_limit": "hard_timeout",
}
"""Attributes that look like options, most of them Celery's, and the option to set instead."""


def apply_own_options(task: Task[..., Any]) -> None:
    """Give effect to the options that the instance has set. Raises `ConfigError`."""
    own = {name: value for name, value in vars(task).items() if name in POLICY}
    changed = {k: v for k, v in own.items() if v is not task._taskmq_options[k]}
    if changed:
        try:
            task.policy = replace(task.policy, **changed)
        except ConfigError as error:
            raise ConfigError(
                f"task {task.name!r} sets the option {' and '.join(changed)} on its instance: "
                f"{error}. Rename an attribute that is not meant as the option"
            ) from None
        task._taskmq_options.update(changed)
    declared = task._taskmq_spec.declared_options
    given = {name for name in own if getattr(task.policy, name) != getattr(Task, name)}
    if changed or not given <= declared:
        task._taskmq_change(declared_options=declared.union(changed, given))


def check_methods(task: Task[..., Any]) -> None:
    """Raises `ConfigError` for a method that taskmq would call, and that means something else."""
    check_signatures(task, Task, HOOKS, f"task {task.name!r}")
    code = getattr(type(task).call, "__code__", None)
    if code is not Task.call.__code__ and (code is None or "__class__" not in code.co_freevars):
        raise ConfigError(
            f"task {task.name!r}: its call() replaces Task.call, which delay() uses to build the "
            "job. Rename it. An override must return super().call(...)"
        )


def check_celery_options(task: Task[..., Any]) -> None:
    """Raises `ConfigError` for one of Celery's options, unless the task's app gives it Celery's
    API, or the task also sets the native option."""
    names = {name for kind in type(task).__mro__ for name in vars(kind)} | vars(task).keys()
    for name in sorted(names.intersection(CELERY_OPTIONS).difference(task._extra_options)):
        is_set = CELERY_OPTIONS[name] in task._taskmq_spec.declared_options
        if not is_set and not hasattr(task, "apply_async"):
            raise ConfigError(
                f"task {task.name!r}: its attribute {name} has no effect{advice('option', name)}. "
                "Rename an attribute that is not meant as an option"
            )
