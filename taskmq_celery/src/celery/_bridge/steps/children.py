"""Signatures, and the calls of hosted native tasks, as the children of ``ctx.run``.

``run`` gets its arguments on every resumption, but starts the children only once. So a child is
first a placeholder, and passes through ``apply_async``, routers and publish signals when it is
stored.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec.structs import replace

from celery._bridge.engine import engine_for
from celery._bridge.execution.jobs import job_named
from celery._bridge.execution.replacing import with_single_result
from celery._bridge.native.context import CeleryContext
from celery._bridge.publishing.job_publishing import graph_of
from celery._bridge.results import meta
from celery._bridge.results.exceptions import failure_fields
from celery._bridge.results.records import records_of
from celery._state import _task_stack
from celery.canvas import Signature
from celery.exceptions import TaskRevokedError
from taskmq import App, Call, JobState, current_task
from taskmq.call import Options
from taskmq.errors import StepError
from taskmq.records import Loss
from taskmq_celery.graph.signatures import Place

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["Child", "child_error", "child_of", "expanded", "placeholder", "result_type_of"]


class Child(NamedTuple):
    """The only argument of a placeholder: a signature or a call."""

    work: Any


def placeholder(app: Celery, engine: App, given: object) -> Call[Any] | None:
    """See `FrontEnd.child_call`."""
    if isinstance(given, Call):
        return Call(given.task, (Child(given),), {}, Options(id=given.with_.id))
    if not isinstance(given, Signature):
        return None
    task_id = given.options.get("task_id") if given.subtask_type is None else None
    return Call(job_named(app, engine, given["task"]), (Child(given),), {}, Options(id=task_id))


def result_type_of(app: Celery, task: str) -> object:
    """See `FrontEnd.child_result_type`. Only the app's native tasks have one."""
    native = app._native_app
    return native and native._runtime.front_end.child_result_type(task)


def child_of(call: Call[Any]) -> Child | None:
    """The child that a call is the placeholder of."""
    return call.args[0] if call.args and type(call.args[0]) is Child else None


def expanded(app: Celery, engine: App, calls: Sequence[Call[Any]]) -> Iterator[Call[Any]]:
    """Replace each placeholder with jobs, the last of which has its id."""
    for call in calls:
        child = child_of(call)
        if child is None:
            yield call
        elif isinstance(child.work, Call):
            (native,) = app.engine.for_store([child.work])
            yield replace(native, id=call.id, feeds=True, workflow=call.id)
        else:
            yield from _jobs_of(app, engine, child.work, str(call.id))


def _jobs_of(app: Celery, engine: App, signature: Any, child_id: str) -> list[Call[Any]]:
    """They are a workflow with the child's id, so that a revocation finds them all."""
    parent = _task_stack.top
    request = {} if parent is None else vars(parent.request)
    parent_id = request.get("id") or current_task().id
    signature = with_single_result(app, signature.clone())
    signature.freeze(child_id)
    place = Place(root_id=request.get("root_id") or parent_id, parent_id=parent_id)
    graph = graph_of(app, signature, place=place)
    if getattr(graph.end, "job", None) != child_id:
        raise StepError(f"run needs a canvas that is neither empty nor frozen, got {signature!r}")
    return graph.calls(partial(job_named, app, engine), engine, child_id)


def child_error(app: Celery, child_id: str, loss: Loss) -> BaseException | None:
    """The error that ``AsyncResult.get`` raises. A native task gets the engine's errors."""
    if isinstance(current_task(None), CeleryContext):
        return None
    if loss.state == JobState.FAILED:
        return None if loss.failure is None else failure_fields(app.conf, loss.failure)["result"]
    if loss.state == JobState.SKIPPED:  # an earlier task of its canvas has the error
        (record,) = records_of(app, [child_id])
        error = meta.meta_of(app, engine_for(app), child_id, record)["result"]
        return error if isinstance(error, BaseException) else None
    revoked: BaseException = TaskRevokedError(
        "expired" if loss.state == JobState.EXPIRED else "revoked"
    )
    return revoked
