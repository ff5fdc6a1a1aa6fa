"""The app-less ``task`` decorator of a converted project."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import TypeVar, cast

import taskmq
from taskmq.frontend.tasks import adopter

from .app import ConvertedApp

__all__ = ["celery_task", "task"]

F = TypeVar("F", bound=Callable[..., object])


def celery_task(task: F) -> F:
    """Return the task, which has Celery's methods. Codemods before 0.5.0 wrote this call."""
    return task


def _with_default_app(decorator: F) -> F:
    @wraps(decorator)
    def task(*args: object, **options: object) -> object:
        if adopter() is None:
            ConvertedApp("default")
        return decorator(*args, **options)

    return cast("F", task)


task = _with_default_app(taskmq.task)
"""`taskmq.task`, whose tasks have `CeleryMethods` before the project's app exists. Until then they
belong to a default app without settings, like Celery's shared tasks."""
