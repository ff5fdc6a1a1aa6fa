"""Tie a task to the app that registers it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from taskmq.base.name_advice import advice
from taskmq.errors import ConfigError

from .injection import injection_of

if TYPE_CHECKING:
    from taskmq.app import App

    from .middleware import Middleware
    from .task import Task

__all__ = ["bind", "find_injected", "is_free_for", "unbind"]


def bind(task: Task[..., Any], app: App) -> None:
    """Make ``app`` the task's app. Raises `ConfigError`."""
    if not is_free_for(task, app):
        raise ConfigError(f"task {task.name!r} belongs to another app already")
    task._taskmq_before_bind()
    if not app._runtime.front_end.runs_celery_bases:
        _refuse_celery_parts(task, app)
    find_injected(task, app._runtime.middleware)
    if task.policy.router is not None:
        app.routing.active = True
    app._runtime.front_end.on_bind(task)
    task._app = app  # last, because other threads submit as soon as it is set


def _refuse_celery_parts(task: Task[..., Any], app: App) -> None:
    spec = task._taskmq_spec
    if spec.celery_base is not None:
        raise ConfigError(
            f"task {task.name!r}: base={spec.celery_base.__name__} is a Celery class, which "
            "needs a Celery app. Derive it from taskmq.Task"
        )
    if refused := spec.celery_options.keys() - app._runtime.front_end.celery_task_options:
        name = min(refused)
        raise ConfigError(
            f"task {task.name!r}: celery={{{name!r}: ...}} needs a Celery app"
            f"{advice('option', name) or '. Remove it'}"
        )


def unbind(task: Task[..., Any]) -> None:
    """Let another app register the task."""
    if task._app is not None:
        task._app._runtime.front_end.on_unbind(task)
    task._app = None


def is_free_for(task: Task[..., Any], app: App) -> bool:
    """Whether the task belongs to ``app`` already, or to none."""
    return task._app is None or task._app is app


def find_injected(task: Task[..., Any], middleware: Iterable[Middleware]) -> None:
    """Ask the app's middleware which parameters it injects, and read the task's annotations again.
    Raises `ConfigError`."""
    task._taskmq_change(injection=injection_of(task, list(middleware)))
    _ = task._taskmq_spec.rules  # raises if the rules do not fit the signature
