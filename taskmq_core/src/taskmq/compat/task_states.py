"""Celery's ``update_state``, as a progress report."""

from __future__ import annotations

import os
from typing import Any

from taskmq import Task, TaskContext
from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq.base.worker_names import node_of
from taskmq.errors import ConfigError
from taskmq.frontend.tasks import active_context
from taskmq.jobs.envelope import load
from taskmq.states import JobState

from .direct_calls import delivery_of, is_empty, request_of
from .exceptions import as_meta
from .states import NO_STATE, STARTED, SUCCESS

__all__ = ["report_start", "update_state"]


def update_state(task: Task[..., Any], job_id: object, state: str | None, meta: Any) -> None:
    """Report on the task's own job, or on another one that is running. Raises `ConfigError`."""
    context = request_of(task)
    if job_id is not None and str(job_id) != context.id:
        context = _context_of(task, str(job_id))
    if context.reported_result is not None:
        return
    meta = as_meta(meta) if isinstance(meta, Exception) else meta
    context.progress(state.strip() if state else NO_STATE, meta)
    if state == SUCCESS and _keeps_success(context):
        context.reported_result = context.app.codecs.encode(meta)


def report_start(task: Task[..., Any], **_: object) -> None:
    """The worker reports a task's own ``track_started``, since a reader may lack the task."""
    context = request_of(task)
    context.progress(STARTED, {"pid": os.getpid(), "hostname": node_of(context.worker)})


def _keeps_success(context: TaskContext) -> bool:
    """Whether Celery's result backend would ignore all writes after SUCCESS."""
    settings = context._runtime.front_end.celery_settings()
    if settings is None or context._runtime.is_eager or is_empty(context):
        return False
    backend = str(settings.get("result_backend"))
    if backend.startswith(("db+", "database")):
        return not follows_5_6(settings, Choice.DATABASE_ROWS)
    return not backend.startswith(("django-db", "mongodb"))


def _context_of(task: Task[..., Any], job_id: str) -> TaskContext:
    running, app = active_context.get(), task.app
    if running is not None and running.id == job_id:
        return running
    (job,) = app._runtime.job_store.get([job_id])
    if job is None or job.state not in (JobState.RUNNING, JobState.WAITING):
        raise ConfigError(
            f"{task.name}: update_state(task_id={job_id!r}) needs a running job, and this one is "
            f"{job.state if job else 'unknown'}. Keep such a state in your own database"
        )
    delivery = delivery_of(job.id, job.attempt, job.deliveries)
    return TaskContext(app, delivery, load(job.envelope), clock=app._runtime.clock)
