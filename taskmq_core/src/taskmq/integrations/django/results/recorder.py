"""Write a `TaskResult` for each job, and delete the expired ones."""

from __future__ import annotations

import asyncio
import json
import logging
import traceback
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import msgspec
from django.conf import settings
from django.db import Error, IntegrityError, connections, router
from django.utils import timezone

from taskmq import App, JobState, Middleware
from taskmq.compat import FAILURE, RETRY, REVOKED, STARTED, SUCCESS, ConvertedApp
from taskmq.compat.signals import arguments_repr
from taskmq.execution.builtin_tasks import BUILTIN_TASKS
from taskmq.hooks import WorkerHook
from taskmq.records import Dropped
from taskmq.scheduler import SCHEDULE
from taskmq.tasks.middleware import Run

from .models import GroupResult, TaskResult

__all__ = ["ResultExpiry", "ResultRecorder"]

logger = logging.getLogger("taskmq.middleware")

STATUSES = {
    JobState.SUCCEEDED: SUCCESS,
    JobState.FAILED: FAILURE,
    JobState.RETRYING: RETRY,
    JobState.REVOKED: REVOKED,
}
EXPIRY_INTERVAL = 3600.0
WORKER_LENGTH = 100


class ResultRecorder(Middleware, WorkerHook):
    """The rows are a copy of the store's records, so a failed write is logged and fails no job."""

    ignores_headers = True

    def __init__(self, app: App) -> None:
        self._app = app

    def before_run(self, run: Run) -> None:
        if _setting("RESULT_EXTENDED"):  # Read them before the task can change its arguments.
            run.data[self] = {
                "task_args": json.dumps(arguments_repr(tuple(run.args))),
                "task_kwargs": json.dumps(arguments_repr(run.kwargs)),
            }
        if _setting("TASK_TRACK_STARTED"):
            result = _json({"hostname": run.context.worker})
            self._record(run, status=STARTED, result=result, date_started=timezone.now())

    def after_run(self, run: Run, state: JobState) -> None:
        if state not in STATUSES or run.data.get(TaskResult) is state:
            return
        run.data[TaskResult] = state  # A converted app also calls this before the task's hooks.
        error = run.error
        if error is None:
            self._record(run, status=STATUSES[state], result=_json(run.result), traceback=None)
        else:
            text = "".join(traceback.format_exception(error)).replace("\0", "")
            self._record(run, status=STATUSES[state], result=_error_json(error), traceback=text)

    def on_dropped(self, worker: object, dropped: Sequence[Dropped]) -> None:
        for job in dropped:
            task = self._app.tasks.find(job.task)
            stores = task.policy.store_result if task else None
            if self._app.config.store_results if stores is None else stores:
                status = REVOKED if job.reason in ("expired", "revoked") else FAILURE
                result = _error_json(RuntimeError(job.reason))
                _save(job.job_id, {"status": status, "result": result, "task_name": job.task}, {})

    def _record(self, run: Run, **values: Any) -> None:
        context = run.context
        if not context.envelope.store_result or context.task in BUILTIN_TASKS:
            return
        foreign = self._app._runtime.foreign if isinstance(self._app, ConvertedApp) else None
        if foreign is not None and foreign.task_for(context.envelope):
            return  # Celery's result backend writes the rows of its messages.
        if self._app._runtime.is_eager and not _setting("TASK_STORE_EAGER_RESULT"):
            return
        values.update(
            task_name=context.task,
            worker=context.worker[:WORKER_LENGTH],
            periodic_task_name=context.headers.get(SCHEDULE),
        )
        _save(context.id, values, run.data.get(self, {}))


class ResultExpiry:
    """Deletes the rows that are older than the app's ``result_ttl``, once an hour."""

    name = "django-task-results"

    def __init__(self, app: App) -> None:
        self._app = app

    def poll(self, now: float) -> float:
        try:
            for model in (TaskResult, GroupResult):
                model.objects.delete_expired(self._app.config.result_ttl)
        finally:
            self.close()
        return EXPIRY_INTERVAL

    def close(self) -> None:
        connections.close_all()


def _setting(name: str) -> bool:
    by_old_name = getattr(settings, f"CELERY_{name.removeprefix('TASK_')}", False)
    return bool(getattr(settings, f"CELERY_{name}", by_old_name))


def _json(value: object) -> str:
    try:
        return msgspec.json.encode(value, enc_hook=repr).decode()
    except (TypeError, ValueError, OverflowError, RecursionError):
        return json.dumps(repr(value))


def _error_json(error: BaseException) -> str:
    kind = type(error)
    return _json(
        {"exc_type": kind.__qualname__, "exc_message": error.args, "exc_module": kind.__module__}
    )


def _save(job_id: str, values: dict[str, Any], initial: dict[str, str]) -> None:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        pass
    else:  # Django refuses queries in the thread of an event loop.
        with ThreadPoolExecutor(1) as thread:
            thread.submit(_save, job_id, values, initial).result()
            thread.submit(connections.close_all)
        return
    connection = connections[router.db_for_write(TaskResult)]
    try:
        try:
            _upsert(job_id, values, initial)
        except Error as error:  # The connection was lost, or another process created the row.
            if not isinstance(error, IntegrityError) and not connection.in_atomic_block:
                connection.close()
            _upsert(job_id, values, initial)
    except Error as error:
        logger.error("cannot write the TaskResult of job %s: %r", job_id, error)


def _upsert(job_id: str, values: dict[str, Any], initial: dict[str, str]) -> None:
    """``initial`` does not replace what the submitter stored in the row."""
    rows = TaskResult.objects.using(router.db_for_write(TaskResult))
    row = rows.filter(task_id=job_id).first() or TaskResult(task_id=job_id)
    missing = {name: text for name, text in initial.items() if not row.serializable_value(name)}
    encoding = {"content_type": "application/json", "content_encoding": "utf-8"}
    for name, value in (values | missing | encoding).items():
        setattr(row, name, value)
    row.save()
