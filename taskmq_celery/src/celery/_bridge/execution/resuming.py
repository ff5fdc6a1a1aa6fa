"""Let a task of a native workflow save its signature, raise ``Ignore``, and be sent again later.

The signature takes the task's links and the rest of its chain with it, as in Celery. A chord cannot
leave the store. So if one waits for the task, a job takes the task's place and polls the result
backend until the task that was sent again has a result. The same job waits for a replacement, or an
added part, whose task only other workers know.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any

from celery import states
from taskmq import TaskContext
from taskmq.call import Call, Options, Replacement
from taskmq.errors import ReleaseJob
from taskmq.model.ids import new_id
from taskmq_celery.configuration.engine_config import result_ttl
from taskmq_celery.execution.request_state import ADDITIONS, SUCCESSORS
from taskmq_celery.execution.result_encoding import ResultEncoder
from taskmq_celery.message import AWAIT_RESULT_TASK, NO_JOB_ID

from .callbacks import take_over_successors

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("await_result", "ignored_ending", "is_awaited", "prepare_to_resume", "waiter_for")

logger = logging.getLogger("celery.worker.request")

MIN_INTERVAL, MAX_INTERVAL = 1.0, 30.0
"""Seconds between polls. In between, the interval is a tenth of the time waited so far."""
EXTRA_WAIT = 7 * 86_400.0
"""Seconds after ``result_expires`` for which an unfinished chord is kept, as in message form."""
NO_BACKEND = (
    "Task %s[%s] saved its signature and was ignored, but sending that signature will not continue "
    "its chord. Set taskmq_stepwise=True where the canvas is sent, or use a result backend such "
    "as Redis or a database."
)


def is_awaited(request: Any) -> bool:
    """Whether a job other than its own successors waits for a step of a native workflow."""
    fields = vars(request)
    source = fields.get(SUCCESSORS) or fields[ADDITIONS]
    return request.chord is not None or bool(source.is_awaited)


def prepare_to_resume(app: Celery, request: Any) -> dict[str, Any]:
    """Move a native job's successors into its request. Returns further options for its
    signature."""
    additions = vars(request).get(ADDITIONS)
    if additions is None or not additions.is_in_workflow or additions.is_over:
        return {}
    additions.may_resume = additions.is_awaited = is_awaited(request)
    take_over_successors(app, request, has_hooks=True)
    return {"chord": None, "ignore_result": False} if additions.may_resume else {}


def ignored_ending(ctx: TaskContext, task: Any, task_id: str, *, may_resume: bool) -> Replacement:
    """The ending of a job that raised ``Ignore``."""
    if may_resume and not task.backend.written_by_worker:
        logger.error(NO_BACKEND, task.name, task_id)
    elif may_resume:
        waiter = waiter_for(ctx, task.name, task_id)
        return Replacement((waiter,), str(waiter.with_.id))
    return Replacement((), NO_JOB_ID)


def waiter_for(ctx: TaskContext, name: str, task_id: str) -> Call[Any]:
    """A job of the running job's workflow that ends with the result of a task in a message."""
    envelope, task = ctx.envelope, ctx.app.tasks[AWAIT_RESULT_TASK]
    options = Options(id=new_id(), queue=ctx.queue, codec=envelope.codec, store_result=False)
    arguments = name, task_id, ctx.clock.now()
    return Call(task, arguments, with_=options, workflow=envelope.workflow, feeds=True)


def await_result(app: Celery, ctx: TaskContext, name: str, task_id: str, since: float) -> Any:
    """End as the task with this id has ended, or poll again later."""
    waited, expires = ctx.clock.now() - since, result_ttl(app.conf.result_expires)
    interval = min(max(MIN_INTERVAL, waited / 10), MAX_INTERVAL, expires / 4)
    later = ReleaseJob("no result yet", delay=interval)
    try:
        meta = app._tasks.get(name, app).backend.get_task_meta(task_id, cache=False)
    except Exception as error:  # each backend has its own errors
        logger.warning("Cannot read the result of task %s, retrying: %r", task_id, error)
        raise later from error
    if meta["status"] == states.SUCCESS:
        return ResultEncoder(ctx, ignored=False).encode(meta["result"], [])
    if meta["status"] in states.PROPAGATE_STATES:
        raise meta["result"]
    if waited < expires + EXTRA_WAIT:
        raise later
    return Replacement((), NO_JOB_ID)
