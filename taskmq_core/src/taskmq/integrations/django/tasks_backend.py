"""The backend for ``django.tasks``. It needs Django 6."""

from __future__ import annotations

import sys
from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from django.apps import apps
from django.core import checks
from django.tasks import Task
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued
from django.utils import timezone
from django.utils.json import normalize_json

from taskmq import ConfigError, Retry
from taskmq.durations import Duration
from taskmq.integrations.app_settings import lowercase_keys
from taskmq.model.policy import TaskPolicy
from taskmq.records import JobRecord
from taskmq.support.validation import identifier
from taskmq.tasks import task_name

from .lazy_app import DjangoApp
from .project import get_app
from .task_adapter import TaskAdapter
from .task_results import HEADER, Request, changed, new_result, stored_result
from .transactions import after_commit, open_transactions

__all__ = ["TaskmqBackend", "TaskmqTask", "job_priority"]

OPTIONS = ("retry", "timeout", "hard_timeout", "ack", "expires", "max_deliveries", "result_ttl")
"""The fields of `TaskPolicy` that a backend's ``OPTIONS`` can set for all its tasks."""
PRIORITY_STEPS = (1, 2, 5, 10, 20, 30, 50, 75, 100)
"""The lowest Django priority of each job priority from 1 to 9. Small values are the common ones."""


def job_priority(priority: int) -> int:
    """Map Django's -100 to 100 onto -9 to 9. Two priorities may merge, but never swap.

    >>> job_priority(0), job_priority(1), job_priority(-10), job_priority(100)
    (0, 1, -4, 9)
    """
    level = bisect_right(PRIORITY_STEPS, abs(priority))
    return level if priority >= 0 else -level


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskmqTask(Task):  # type: ignore[misc]  # Django has no type annotations
    """A task with the extra arguments of ``@task``, which Django passes on from version 6.1."""

    retry: Retry | str | None = None
    timeout: Duration | None = None


class TaskmqBackend(BaseTaskBackend):  # type: ignore[misc]  # Django has no type annotations
    """Stores Django's tasks as jobs of the project's app; ``manage.py taskmq worker`` runs them.

    TASKS = {"default": {"BACKEND": "taskmq.integrations.django.TaskmqBackend"}}
    """

    task_class = TaskmqTask
    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        try:
            self._defaults = lowercase_keys(self.options, OPTIONS, "OPTIONS")
            TaskPolicy(**self._defaults)
        except ConfigError as error:
            raise InvalidTaskBackend(f"settings.TASKS[{alias!r}]: {error}") from None

    @property
    def taskmq_app(self) -> DjangoApp:
        """The app that stores and runs the jobs."""
        return get_app()

    def validate_task(self, task: Task) -> None:
        """Check a task and register it. Django calls this for every task that is defined."""
        is_relative = isinstance(task.run_after, timedelta)
        super().validate_task(changed(task, run_after=None) if is_relative else task)
        self._register(task)

    def discover(self, modules: Iterable[str]) -> None:
        """Register other backends' tasks in those of ``modules`` that are imported.

        ``task.using(backend=...)`` can send them here.
        """
        for name in modules:
            for value in list(getattr(sys.modules.get(name), "__dict__", {}).values()):
                if issubclass(type(value), Task):  # isinstance() would evaluate lazy objects
                    self._register(value)

    def enqueue(self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Store a job and return its ``TaskResult``. In ``atomic()``, it waits for the commit."""
        self.validate_task(task)
        app, run_after = self.taskmq_app, task.run_after
        if isinstance(run_after, timedelta):
            run_after = timezone.now() + run_after
        request = Request(
            args=normalize_json(args),
            kwargs=normalize_json(kwargs),
            backend=self.alias,
            priority=int(task.priority),
            run_after=None if run_after is None else run_after.timestamp(),
        )
        now = app.clock.now()
        call = self._register(task).call(*request.args, **request.kwargs)
        job = call.options(
            queue=task.queue_name,
            priority=job_priority(task.priority),
            eta=None if request.run_after is None else request.run_after - now,
            headers={HEADER: request.header()},
        ).submit()
        result = new_result(task, request, job.id, now)
        transactions = open_transactions() if app.is_atomic else []
        after_commit(transactions, lambda: task_enqueued.send(type(self), task_result=result))
        return result

    def get_result(self, result_id: str) -> Any:
        """Read a ``TaskResult``. Raises ``TaskResultDoesNotExist``."""
        app, record = self.taskmq_app, self._record(result_id)
        if record.task not in app.tasks:
            app.load()
        adapter = app.tasks.find(record.task)  # A stored name is looked up, never imported.
        if not isinstance(adapter, TaskAdapter):
            raise TaskResultDoesNotExist(
                f"job {result_id} belongs to {record.task!r}, which is not a known Django task; "
                "if it is one, list its module in TASKMQ['INCLUDE']"
            )
        return stored_result(app, changed(adapter.definition, backend=self.alias), record)

    def check(self, **kwargs: Any) -> list[Any]:
        """Report a missing entry in ``INSTALLED_APPS``, without which there is no worker."""
        if apps.is_installed("taskmq.integrations.django"):
            return []
        message = f"TASKS[{self.alias!r}] needs 'taskmq.integrations.django' in INSTALLED_APPS."
        return [checks.Error(message, id="taskmq.E002")]

    def _record(self, result_id: str) -> JobRecord:
        try:
            identifier("the id", result_id)
        except ConfigError:
            raise TaskResultDoesNotExist(result_id) from None
        (record,) = self.taskmq_app.job_store.get([result_id])
        if record is None:
            raise TaskResultDoesNotExist(result_id)
        return record

    def _register(self, task: Task) -> TaskAdapter:
        app = self.taskmq_app
        known = app.tasks.find(task_name(task.func))
        if isinstance(known, TaskAdapter):
            if known.definition.func is not task.func:  # Its module was reloaded.
                known.definition = task
            return known
        own = {name: getattr(task, name, None) for name in ("retry", "timeout")}
        options = self._defaults | {name: each for name, each in own.items() if each is not None}
        try:
            policy = TaskPolicy(
                queue=task.queue_name,
                priority=job_priority(task.priority),
                store_result=True,
                convert=False,
                **options,
            )
            return app.register(TaskAdapter(task, policy))
        except ConfigError as error:
            raise InvalidTask(f"{task.module_path}: {error}") from None
