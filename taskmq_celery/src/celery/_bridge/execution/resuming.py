"""Let a native workflow wait for a task that has left it and travels in a message.

A task leaves when it saves its signature and raises ``Ignore``, or when a replacement or an added
part is a task that only other workers know. It takes its links and the rest of its chain with it,
as in Celery. A chord cannot leave the store. So if one waits for the task, a waiter job takes the
task's place, and the message gets a link and an error callback that report its end to the store.
Any Celery worker sends those, whatever becomes of the task's result.

The waiter also reads the result backend, because a revoked task calls neither.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec
from kombu.exceptions import OperationalError
from kombu.utils.functional import maybe_list

from celery import states
from celery._bridge.engine import engine_for, translated
from celery._bridge.results import custom_states
from celery._bridge.results.custom_states import CANVAS
from celery.exceptions import ChordError
from taskmq import TaskContext
from taskmq.call import Call, Options, Replacement
from taskmq.codec import Payload
from taskmq.errors import ReleaseJob
from taskmq.model.ids import new_id
from taskmq.states import TERMINAL
from taskmq_celery.codec import PREFIX
from taskmq_celery.configuration.engine_config import result_ttl
from taskmq_celery.execution.request_state import ADDITIONS, SUCCESSORS
from taskmq_celery.execution.result_encoding import ResultEncoder
from taskmq_celery.message import AWAIT_RESULT_TASK, NO_JOB_ID, REPORT_TASK

from .callbacks import take_over_successors
from .outages import requeue_on_outage

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = (
    "await_result",
    "ignored_ending",
    "is_awaited",
    "link_reports",
    "prepare_to_resume",
    "report",
    "resuming_options",
    "waiter_for",
)

logger = logging.getLogger("celery.worker.request")

MIN_INTERVAL, MAX_INTERVAL = 1.0, 30.0
"""Seconds between polls. In between, the interval is a tenth of the time waited so far."""


class Report(NamedTuple):
    """How a task has ended. ``value`` is its result, or else the id of the task that failed."""

    has_succeeded: bool
    value: Any


# -- the task that leaves ------------------------------------------------------------------------


def is_awaited(request: Any) -> bool:
    """Whether a job other than its own successors waits for a step of a native workflow."""
    fields = vars(request)
    source = fields.get(SUCCESSORS) or fields[ADDITIONS]
    return request.chord is not None or bool(source.is_awaited)


def prepare_to_resume(app: Celery, request: Any) -> bool:
    """Move a native job's successors into its request. Returns whether it needs a waiter."""
    additions = vars(request).get(ADDITIONS)
    if additions is None or not additions.is_in_workflow or additions.is_over:
        return False
    additions.may_resume = additions.is_awaited = is_awaited(request)
    take_over_successors(app, request, has_hooks=True)
    return bool(additions.may_resume)


def resuming_options(app: Celery, request: Any, options: dict[str, Any]) -> dict[str, Any]:
    """The options to change in a signature that repeats an awaited task."""
    on_success, on_error = _reports(app, request, request.id)
    return {
        "chord": None,
        "ignore_result": False,
        "link": [*(maybe_list(options["link"]) or ()), on_success],
        "link_error": [*(maybe_list(options["link_error"]) or ()), on_error],
    }


def link_reports(app: Celery, request: Any, sig: Any, task_id: str, *waiters: str) -> None:
    """Make a canvas report its end as that of ``task_id``. ``waiters`` are the jobs that wait for
    it apart from the running one."""
    on_success, on_error = _reports(app, request, task_id, *waiters)
    sig.link(on_success)
    sig.link_error(on_error)


def _reports(app: Celery, request: Any, task_id: str, *waiters: str) -> list[Any]:
    job_id, queue, codec = vars(request)[ADDITIONS].origin
    options = {"queue": queue, "ignore_result": True}
    if codec.startswith(PREFIX):  # not so in a workflow of the native API
        options["serializer"] = codec.removeprefix(PREFIX)
    known = {"of": task_id, "jobs": [job_id, *waiters], "codec": codec}
    return [
        app.signature(REPORT_TASK, kwargs={**known, "has_succeeded": each}, options=dict(options))
        for each in (True, False)
    ]


def ignored_ending(ctx: TaskContext, task: Any, task_id: str, *, may_resume: bool) -> Replacement:
    """The ending of a job that raised ``Ignore``."""
    if not may_resume:
        return Replacement((), NO_JOB_ID)
    return _replacement_by(waiter_for(ctx, task.name, task_id, ctx.clock.now()))


# -- the report ----------------------------------------------------------------------------------


def report(task: Any, outcome: Report, task_id: str, jobs: list[str], codec: str) -> None:
    """Store the end of a task, unless all the jobs that could wait for it have finished."""
    app, engine = task.app, engine_for(task.app)

    def store() -> None:
        with translated():
            found = engine.transport.get(jobs)
            payload = engine.codecs.encode(list(outcome), codec)
        if any(job is not None and job.state not in TERMINAL for job in found):
            data = msgspec.msgpack.encode(payload)
            custom_states.write(app, CANVAS, _document(task_id), data)

    requeue_on_outage(task.request, store)


def _document(task_id: str) -> str:
    return f"{task_id}/report"


# -- the waiter ----------------------------------------------------------------------------------


def waiter_for(ctx: TaskContext, *arguments: Any, job_id: str | None = None) -> Call[Any]:
    """A job of the running job's workflow that calls `await_result` with these arguments."""
    envelope, task = ctx.envelope, ctx.app.tasks[AWAIT_RESULT_TASK]
    job_id = job_id or new_id()
    options = Options(id=job_id, queue=ctx.queue, codec=envelope.codec, store_result=False)
    return Call(task, arguments, with_=options, workflow=envelope.workflow, feeds=True)


def _replacement_by(waiter: Call[Any]) -> Replacement:
    return Replacement((waiter,), str(waiter.with_.id))


def await_result(
    app: Celery, ctx: TaskContext, name: str, task_id: str, since: float, *reported: Any
) -> Any:
    """End as the task with this id has ended, or poll again later.

    A report becomes the arguments of a second waiter, so that no crash can lose it once its
    document is deleted.
    """
    waited, backend = ctx.clock.now() - since, app._tasks.get(name, app).backend
    expires = result_ttl(app.conf.result_expires)
    interval = min(max(MIN_INTERVAL, waited / 10), MAX_INTERVAL, expires / 4)
    later = ReleaseJob("no result yet", delay=interval)
    try:
        if reported:
            custom_states.delete(app, CANVAS, _document(task_id))
        elif isinstance(data := custom_states.read(app, CANVAS, _document(task_id)), bytes):
            found = ctx.app.codecs.decode(msgspec.msgpack.decode(data, type=Payload))
            return _replacement_by(waiter_for(ctx, name, task_id, since, *found))
    except OperationalError as error:
        raise later from error
    outcome = Report(*reported) if reported else None
    if outcome is not None and outcome.has_succeeded:
        return ResultEncoder(ctx, ignored=False).encode(outcome.value, [])
    meta = _stored(backend, task_id)
    if meta.get("status") in states.PROPAGATE_STATES:
        raise meta["result"]
    if outcome is not None:
        raise ChordError(f"Task {outcome.value} has failed, and its error is not stored")
    if meta.get("status") == states.SUCCESS:
        return ResultEncoder(ctx, ignored=False).encode(meta["result"], [])
    if not backend.chord_expires or waited < backend.chord_expires:
        raise later
    logger.warning("Task %s[%s] has not ended in time; its chord will not run", name, task_id)
    return Replacement((), NO_JOB_ID)


def _stored(backend: Any, task_id: str) -> dict[str, Any]:
    """A task's record in the result backend; empty if a worker cannot read it."""
    if not backend.written_by_worker:
        return {}
    try:
        return dict(backend.get_task_meta(task_id, cache=False))
    except Exception as error:  # each backend has its own errors
        logger.warning("Cannot read the result of task %s: %r", task_id, error)
        return {}
