"""The backend for ``django.tasks``. It needs Django 6."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from asgiref.sync import sync_to_async
from django.apps import apps
from django.core import checks
from django.core.exceptions import SynchronousOnlyOperation
from django.tasks import Task
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued
from django.utils import timezone

from taskmq import ConfigError, Retry
from taskmq.base.durations import Duration
from taskmq.base.introspection.overrides import are_loop_safe, loop_safe
from taskmq.base.validation import identifier
from taskmq.call import Call
from taskmq.client.async_submit import runs_blocking_code, submit_on_loop
from taskmq.integrations.app_settings import lowercase_keys
from taskmq.jobs.policy import TaskPolicy
from taskmq.records import JobRecord
from taskmq.tasks.task import task_name

from .lazy_app import DjangoApp
from .project import get_app
from .task_adapter import TaskAdapter
from .task_calls import job_priority, normalized
from .task_results import Request, changed, new_result, stored_result
from .task_signals import ENQUEUED
from .transactions import after_commit, may_be_in_transaction

__all__ = ["TaskmqBackend", "TaskmqTask", "job_priority"]

OPTIONS = ("retry", "timeout", "hard_timeout", "ack", "expires", "max_deliveries", "result_ttl")
"""The fields of `TaskPolicy` that a backend's ``OPTIONS`` can set for all its tasks."""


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
            if self._defaults:  # Django may create a backend for each request and job.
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
        self._register(self.taskmq_app, task)

    def discover(self, modules: Iterable[str]) -> None:
        """Register other backends' tasks in those of ``modules`` that are imported.

        ``task.using(backend=...)`` can send them here.
        """
        for name in modules:
            for value in list(getattr(sys.modules.get(name), "__dict__", {}).values()):
                if issubclass(type(value), Task):  # isinstance() would evaluate lazy objects
                    self._register(self.taskmq_app, value)

    @loop_safe
    def enqueue(self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Store a job and return its ``TaskResult``. In ``atomic()``, it waits for the commit."""
        app = self.taskmq_app
        now = app._runtime.clock.now()
        request, call = self._prepare(app, task, args, kwargs, now)
        result = new_result(task, request, call.submit().id, now)
        if may_be_in_transaction() and (transactions := app._host.transactions()):
            after_commit(transactions, lambda: self._announce(result))
        else:
            self._announce(result)
        return result

    async def aenqueue(self, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """`enqueue` for async callers. It follows the transaction of ``sync_to_async``'s thread."""
        app, session, prepared = self.taskmq_app, None, None
        with suppress(SynchronousOnlyOperation):  # A lazy argument or setting runs a query.
            if (session := app._runtime.loop_session()) and not self._needs_sync_thread(app):
                now = app._runtime.clock.now()
                prepared = self._prepare(app, task, args, kwargs, now)
        if not (session and prepared and are_loop_safe(prepared[1].task.submit_call)):
            return await super().aenqueue(task, args, kwargs)
        request, call = prepared
        # In an outage, each request waits in its own thread, not in line for a shared one.
        job = await submit_on_loop(
            app._runtime, session, call, lambda function: sync_to_async(function)()
        )
        result = new_result(task, request, job.id, now)
        self._announce(result)
        return result

    def _needs_sync_thread(self, app: DjangoApp) -> bool:
        """Whether a transaction may be open, or the project's own code takes part in an enqueue.
        That code may rely on the thread's connections."""
        return (
            not are_loop_safe(self.enqueue)
            or runs_blocking_code(app._runtime, None)
            or ENQUEUED.may_block()
            or may_be_in_transaction()
        )

    def _announce(self, result: Any) -> None:
        if ENQUEUED.is_observed():
            task_enqueued.send(type(self), task_result=result)

    def _prepare(
        self, app: DjangoApp, task: Task, args: Sequence[Any], kwargs: Mapping[str, Any], now: float
    ) -> tuple[Request, Call[Any]]:
        self.validate_task(task)
        run_after = task.run_after
        if isinstance(run_after, timedelta):
            run_after = timezone.now() + run_after
        request = Request(
            args=normalized(args),
            kwargs=normalized(kwargs),
            backend=self.alias,
            priority=int(task.priority),
            run_after=None if run_after is None else run_after.timestamp(),
        )
        return request, self._register(app, task).calls.build(request, task.queue_name, now)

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
        (record,) = self.taskmq_app._runtime.job_store.get([result_id])
        if record is None:
            raise TaskResultDoesNotExist(result_id)
        return record

    def _register(self, app: DjangoApp, task: Task) -> TaskAdapter:
        known = app.tasks.find(task_name(task.func))
        if isinstance(known, TaskAdapter):
            if known.definition.func is not task.func:  # Its module was reloaded.
                known.define(task)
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
