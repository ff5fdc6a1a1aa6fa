"""Build Django's ``TaskResult`` from a job."""

from __future__ import annotations

import dataclasses
import datetime
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import msgspec
from django.conf import settings
from django.tasks import TaskResult, TaskResultStatus
from django.tasks.base import TaskError

from taskmq import App
from taskmq.base.introspection.exception_classes import imported_class, stand_in_class
from taskmq.errors import (
    JobExpired,
    JobRevoked,
    ResultError,
    TransportError,
    UnstorableResult,
    WorkerLost,
)
from taskmq.jobs.envelope import load
from taskmq.jobs.failures import describe
from taskmq.records import Failure, JobRecord
from taskmq.states import TERMINAL, Event, JobState
from taskmq.tasks.context import TaskContext
from taskmq.tasks.task import task_name

__all__ = [
    "HEADER",
    "Request",
    "changed",
    "mark_failed",
    "mark_successful",
    "new_result",
    "previous_record",
    "request_of",
    "result_from",
    "result_state",
    "running_result",
    "stored_result",
]

HEADER = "django_tasks"
STATE_ERRORS = {JobState.EXPIRED: JobExpired, JobState.REVOKED: JobRevoked}


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """What was enqueued. A job that a schedule or ``taskmq call`` created has only arguments."""

    args: list[Any] = []
    kwargs: dict[str, Any] = {}
    backend: str | None = None
    priority: int | None = None
    run_after: float | None = None

    def header(self) -> dict[str, Any]:
        """The fields that travel in the job's header."""
        return {"backend": self.backend, "priority": self.priority, "run_after": self.run_after}

    def with_value(self, value: Any) -> dict[str, Any]:
        """The job's result. It repeats the request, which the store deletes after a success."""
        return {"return_value": value, **msgspec.structs.asdict(self)}


class StoredError(TaskError):  # type: ignore[misc]  # Django has no type annotations
    """An error whose class name comes from the store, and is therefore never imported."""

    __slots__ = ()

    @property
    def exception_class(self) -> type[BaseException]:
        """The class if its module is imported, or else an exception class of the same name."""
        path = self.exception_class_path
        return imported_class(path) or stand_in_class(path)


class JobResult(TaskResult):  # type: ignore[misc]  # Django has no type annotations
    """A result whose value may not have been stored."""

    __slots__ = ()

    @property
    def return_value(self) -> Any:
        """Raises `UnstorableResult`, and ``ValueError`` unless the task has succeeded."""
        if isinstance(value := super().return_value, UnstorableResult):
            raise value
        return value


def changed(task: Any, **changes: Any) -> Any:
    """Copy a task without validation: an old job's queue may no longer be in the settings."""
    copy = object.__new__(type(task))
    _set(copy, **{each.name: getattr(task, each.name) for each in dataclasses.fields(task)})
    _set(copy, **changes)
    return copy


def new_result(task: Any, request: Request, job_id: str, enqueued_at: float) -> Any:
    """The result of a job that has not started."""
    return JobResult(
        task=task,
        id=job_id,
        status=TaskResultStatus.READY,
        enqueued_at=_datetime(enqueued_at),
        started_at=None,
        finished_at=None,
        last_attempted_at=None,
        args=request.args,
        kwargs=request.kwargs,
        backend=task.backend,
        errors=[],
        worker_ids=[],
    )


def result_state(value: Any) -> list[Any] | None:
    """Plain data for `result_from`, if a step's value is the result of ``enqueue()``."""
    if not isinstance(value, TaskResult) or value.status != TaskResultStatus.READY:
        return None
    task = value.task
    request = Request(
        args=value.args,
        kwargs=value.kwargs,
        backend=value.backend,
        priority=int(task.priority),
        run_after=task.run_after.timestamp()
        if isinstance(task.run_after, datetime.datetime)
        else None,
    )
    fields = msgspec.structs.asdict(request)
    return [
        "django",
        task_name(task.func),
        value.id,
        task.queue_name,
        value.enqueued_at.timestamp(),
        fields,
    ]


def result_from(definition: Any, state: list[Any]) -> Any:
    """The result as ``enqueue()`` has returned it. Its job may be gone, so it is not read."""
    *_, job_id, queue, enqueued_at, fields = state
    request = msgspec.convert(fields, Request)
    return new_result(_as_enqueued(definition, request, queue), request, job_id, enqueued_at)


def previous_record(context: TaskContext) -> JobRecord | None:
    """Read the record of a job that has been delivered before, for its earlier attempts."""
    if context.deliveries > 1:
        with suppress(TransportError):  # The job can run without its history.
            return context.app.result(context.id).record
    return None


def running_result(
    definition: Any, request: Request, context: TaskContext, record: JobRecord | None
) -> Any:
    """The result of the job that is running in ``context``."""
    task = _as_enqueued(definition, request, context.queue)
    result = new_result(task, request, context.id, context.envelope.enqueued_at)
    _set_attempts(result, _attempts(context), context.worker, context.started_at, record)
    _set(result, status=TaskResultStatus.RUNNING)
    return result


def stored_result(app: App, definition: Any, record: JobRecord) -> Any:
    """The result for a job's record."""
    value = None
    if record.state is JobState.SUCCEEDED:
        try:
            stored = {} if record.result is None else app.codecs.decode(record.result)
        except UnstorableResult as error:
            stored = {"return_value": error}
        request, value = msgspec.convert(stored, Request), stored.get("return_value")
    elif record.envelope:
        envelope = load(record.envelope)
        request = request_of(envelope.headers, *app.arguments_of(envelope))
    else:
        request = Request()
    task = _as_enqueued(definition, request, record.queue)
    result = new_result(task, request, record.id, record.enqueued_at)
    if record.deliveries:
        _set_attempts(result, _attempts(record), record.worker or "", record.started_at, record)
    if record.state is JobState.SUCCEEDED:
        mark_successful(result, value, record.finished_at)
    elif record.state in TERMINAL:
        mark_failed(result, _final_failure(record), record.finished_at)
    elif record.state is JobState.RUNNING:
        _set(result, status=TaskResultStatus.RUNNING)
    return result


def mark_successful(result: Any, value: Any, at: float | None) -> None:
    """Finish a result with the task's return value."""
    _set(result, status=TaskResultStatus.SUCCESSFUL, finished_at=_datetime(at), _return_value=value)


def mark_failed(result: Any, failure: Failure, at: float | None) -> None:
    """Finish a result with its last error."""
    result.errors.append(_error(failure))
    _set(result, status=TaskResultStatus.FAILED, finished_at=_datetime(at))


def request_of(
    headers: Mapping[str, Any], args: Sequence[Any], kwargs: Mapping[str, Any]
) -> Request:
    """The request of a job with these headers and arguments."""
    request = msgspec.convert(headers.get(HEADER, {}), Request)
    return msgspec.structs.replace(request, args=list(args), kwargs=dict(kwargs))


def _as_enqueued(definition: Any, request: Request, queue: str) -> Any:
    backend = request.backend if request.backend in settings.TASKS else definition.backend
    priority = definition.priority if request.priority is None else request.priority
    run_after = _datetime(request.run_after)
    declared = (
        definition.backend,
        definition.priority,
        definition.queue_name,
        definition.run_after,
    )
    if (backend, priority, queue, run_after) == declared:
        return definition
    return changed(
        definition, backend=backend, priority=priority, queue_name=queue, run_after=run_after
    )


def _attempts(job: TaskContext | JobRecord) -> int:
    """The deliveries, apart from those after a suspension."""
    return min(job.deliveries, job.attempt + job.reclaims)


def _set_attempts(
    result: Any, count: int, worker: str, started_at: float | None, record: JobRecord | None
) -> None:
    """Django counts attempts by worker ids. Ids that the history no longer has are empty."""
    history = record.history if record else ()
    lost = (Event.RETRY, Event.NACK, Event.RECLAIM)
    earlier = [entry for entry in history if entry.event in lost][: count - 1]
    workers = [*(entry.worker for entry in earlier), worker]
    # The history has only the end of an attempt, which is the nearest time to its start.
    first = earlier[0].at if earlier else started_at
    _set(
        result,
        worker_ids=[""] * (count - len(workers)) + workers,
        started_at=_datetime(first),
        last_attempted_at=_datetime(started_at),
    )
    for entry in history:
        if entry.event == Event.RETRY:
            kind, _, message = entry.detail.partition(": ")
            result.errors.append(_error(Failure(type=kind, message=message)))
    if result.errors and record and record.failure and record.state not in TERMINAL:
        result.errors[-1] = _error(record.failure)  # The latest error has its traceback.


def _final_failure(record: JobRecord) -> Failure:
    if record.dead_reason == "worker_lost":
        return describe(WorkerLost(f"job {record.id} lost its worker {record.reclaims} times"))
    if record.state is JobState.FAILED and record.failure is not None:
        return record.failure
    kind = STATE_ERRORS.get(record.state, ResultError)
    return describe(kind(f"job {record.id} did not run: {record.dead_reason or record.state}"))


def _error(failure: Failure) -> Any:
    traceback = failure.traceback or f"{failure.type}: {failure.message}\n"
    return StoredError(exception_class_path=failure.type, traceback=traceback)


def _datetime(at: float | None) -> datetime.datetime | None:
    if at is None:
        return None
    return datetime.datetime.fromtimestamp(at, datetime.timezone.utc if settings.USE_TZ else None)


def _set(frozen: object, **values: Any) -> None:
    for name, value in values.items():
        object.__setattr__(frozen, name, value)
