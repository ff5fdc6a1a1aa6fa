"""Give app-less native tasks to every Celery app, as ``shared_task`` does."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from celery import _state
from taskmq import Task
from taskmq.frontend.tasks import unowned

from .celery_methods import add_celery_methods
from .counterpart import register_counterpart

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["adopt"]


def adopt(task: Task[..., Any]) -> None:
    """Make a task callable through the current Celery app, and runnable by all of them."""
    add_celery_methods(task)
    _state.connect_on_app_finalize(_register_unowned)
    for app in list(_state._get_active_apps()):
        if app.finalized:
            register_counterpart(app, task)


def _register_unowned(app: Celery) -> None:
    for task in unowned():
        register_counterpart(app, task)
