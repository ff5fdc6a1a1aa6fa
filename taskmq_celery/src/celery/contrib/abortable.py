"""Tasks that poll for an abort request.

>>> @app.task(bind=True, base=AbortableTask)
... def long(self):
...     while not self.is_aborted():
...         work()
>>> long.delay().abort()

The caller and the worker need a result backend in which states can be stored.
"""

from __future__ import annotations

from typing import Any

from celery import Task
from celery.result import AsyncResult

__all__ = ("AbortableAsyncResult", "AbortableTask")

ABORTED = "ABORTED"


class AbortableAsyncResult(AsyncResult):
    """The result of a task that can be aborted."""

    def is_aborted(self) -> bool:
        """Whether `abort` was called."""
        return self.state == ABORTED

    def abort(self) -> Any:
        """Mark the task as aborted. The task itself must check `is_aborted`."""
        return self.backend.store_result(self.id, result=None, state=ABORTED, traceback=None)


class AbortableTask(Task):
    """A task that can check `is_aborted`."""

    abstract = True

    def AsyncResult(self, task_id: str, **kwargs: Any) -> Any:  # noqa: N802  # Celery's name
        """The result of a run of this task."""
        kwargs.setdefault("app", self.app)
        kwargs.setdefault("backend", self.backend)
        return AbortableAsyncResult(task_id, **kwargs)

    def is_aborted(self, **kwargs: Any) -> bool:
        """Whether the current run, or the one with ``task_id``, was aborted."""
        task_id = kwargs.get("task_id", self.request.id)
        result = self.AsyncResult(task_id)
        return isinstance(result, AbortableAsyncResult) and result.is_aborted()

    def _keeps_state(self) -> bool:
        """With ``track_started``, Celery loses an abort that was made while the task waited."""
        try:
            return self.is_aborted()
        except Exception:  # the write of STARTED logs the backend's error
            return False
