"""Two of Celery's methods for a task, or a time, that is only known at run time."""

from __future__ import annotations

import inspect
from collections.abc import Iterable, Mapping
from typing import Any

from taskmq.result import Result
from taskmq.tasks import Task

from .call_options import RENAMED, aware
from .task_ids import celery_submit

__all__ = ["celery_task"]


def celery_task(task: Any) -> Any:
    """A view of a native task with ``apply_async`` and ``update_state``. Any other object, such as
    a library's Celery task or a mock, is returned unchanged, and so is a converted app's task.

    >>> celery_task(handlers[kind]).apply_async((7,), countdown=60)
    """
    is_native = isinstance(task, Task) and inspect.getattr_static(task, "apply_async", None) is None
    return _TaskView(task) if is_native else task


class _TaskView:
    def __init__(self, task: Task[..., Any]) -> None:
        self._task = task

    def apply_async(
        self,
        args: Iterable[Any] | None = None,
        kwargs: Mapping[str, Any] | None = None,
        task_id: str | None = None,
        **options: Any,
    ) -> Result[Any]:
        """Raises `ConfigError` for an option that a native job does not have."""
        native = {
            RENAMED.get(name, name): value
            for name, value in options.items()
            if (value if name in RENAMED else value is not None)  # Celery ignores 0 for these.
        }
        native |= {name: aware(native[name]) for name in ("eta", "expires") if name in native}
        call = self._task.call(*(args or ()), **(kwargs or {}))
        return celery_submit(call.options(**native), task_id=task_id)

    def update_state(self, *, state: str, meta: Any = None) -> None:
        self._task.request.progress(state, meta)
