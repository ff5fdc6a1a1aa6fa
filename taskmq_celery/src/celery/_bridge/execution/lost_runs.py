"""Settle a task whose process ended without an outcome: by its stored success, or by a retry.

This runs in the worker's main process. Where neither applies or works, the engine's own rules for a
lost or killed job do.
"""

from __future__ import annotations

import datetime
import logging
from functools import partial
from typing import Any

from celery import signals, states
from celery._bridge.results.pickled_values import is_only_pickled
from celery.app.trace import LOG_RETRY, get_task_name, info
from celery.exceptions import Retry
from celery.utils.saferepr import saferepr
from celery.worker.custom_requests import pickleable_info
from celery.worker.eventloop import on_hub
from celery.worker.task_reporting import report_end, report_lost
from taskmq import TaskContext, errors
from taskmq.frontend.running import NULL
from taskmq_celery.execution.received_job import ReceivedJob
from taskmq_celery.execution.request_state import JOB
from taskmq_celery.execution.result_encoding import ResultEncoder
from taskmq_celery.execution.shutdown_deadline import call_bounded
from taskmq_celery.execution.worker_lost import lost_error

from .callbacks import follow_up
from .context import Context, is_from_message
from .coroutines import finish_hook
from .outcomes import (
    exception_info,
    is_result_ignored,
    publish_retry,
    record_retry,
    record_success,
    stores_errors,
)
from .retrying import retry_signature
from .run_job import retry_ending

__all__ = ["recover_outcome", "retry_lost"]

logger = logging.getLogger("celery.worker.request")


def recover_outcome(task: Any, ctx: TaskContext, cause: BaseException, since: float) -> object:
    """See `FrontEnd.recover_outcome`."""
    try:
        success = _stored_success(task, ctx, since)
    except Exception as error:
        logger.warning("Cannot tell whether task %s had succeeded: %r", ctx.id, error)
        success = None
    if success is not None:
        logger.warning("Task %s[%s] had succeeded before: %s", task.name, ctx.id, cause)
        return success
    if task.retry_on_worker_lost and isinstance(cause, errors.WorkerLost):
        return retry_lost(task, ctx, lost_error(cause, ctx))
    return None


def _job(ctx: TaskContext) -> ReceivedJob:
    return ReceivedJob(ctx.app, ctx.delivery, ctx.envelope, ctx.worker)


def _stored_success(task: Any, ctx: TaskContext, started_at: float) -> object:
    """The job's result, if this run has stored a success. Its message's canvas is continued."""
    backend, job = task.backend, _job(ctx)
    if not getattr(backend, "written_by_worker", False):
        return None
    request = Context(job.full_request)
    # The parts that a run has added to a native chord are lost with its process.
    if is_result_ignored(task, request) or (request.chord and not is_from_message(request)):
        return None
    meta = call_bounded(partial(backend._read_once, request.id))
    if meta["status"] != states.SUCCESS or not _is_since(meta.get("date_done"), started_at):
        return None
    value, children = meta["result"], meta.get("children")
    is_optional = partial(is_only_pickled, task, ctx.envelope)
    encoded = ResultEncoder(ctx, ignored=False, is_optional=is_optional).encode(value, [])
    request.delivery_info["redelivered"] = True  # the child may have done some of the following
    if is_from_message(request) and not children:
        follow_up(task.app, request, value, job.id)
    if request.chord:
        record_success(backend, request, job.id, value, store=False)
    report_end(task, job, ctx.worker, (0, saferepr(value, task.resultrepr_maxsize), None))
    return encoded or NULL


def _is_since(date_done: datetime.datetime | str | None, started_at: float) -> bool:
    """Whether a record is newer than a run's start. An older one is from a task with the same id.
    Backends store a time without a zone as either UTC or local time, so both must agree."""
    if date_done is None:
        return False
    done = datetime.datetime.fromisoformat(date_done) if isinstance(date_done, str) else date_done
    as_utc = done if done.tzinfo else done.replace(tzinfo=datetime.timezone.utc)
    return min(done.timestamp(), as_utc.timestamp()) >= started_at


def retry_lost(task: Any, ctx: TaskContext, lost: Exception) -> object:
    """The ending of a lost run of a task with ``retry_on_worker_lost``: a retry, or a failure after
    ``max_retries``. ``None`` if the retry cannot be sent."""
    job, einfo = _job(ctx), exception_info(lost)
    try:
        request = Context({**job.full_request, JOB: ctx})
        if task.max_retries is not None and request.retries >= task.max_retries:
            report_lost(task, job, ctx.worker, lost)
            return errors.RejectJob("worker_lost", error=lost)
        delay = task.default_retry_delay
        again = retry_signature(task, request, countdown=delay, retries=request.retries + 1)
        retry = Retry(exc=lost, when=delay, sig=again)
        publish_retry(task, request, retry)
        store = stores_errors(task, request)
        record_retry(task.backend, request, retry, einfo.traceback, store=store)
        ending = retry_ending(ctx, task, retry)
    except Exception:
        logger.exception("Cannot retry task %s[%s] after its process was lost", task.name, job.id)
        return None
    if isinstance(ending, errors.ReleaseJob):  # not published
        return None
    end = 1, pickleable_info(exception_info(retry)), None
    report_end(task, job, ctx.worker, end, is_announced=retry.is_announced)
    on_hub(task.app, ctx.worker, partial(_call_retry_hooks, task, request, retry, einfo))
    return ending


def _call_retry_hooks(task: Any, request: Context, retry: Retry, einfo: Any) -> None:
    task.request_stack.push(request)
    try:
        returned = task.on_retry(retry.exc, request.id, request.args, request.kwargs, einfo)
        finish_hook(task.app, returned)
        signals.task_retry.send(sender=task, request=request, reason=retry, einfo=einfo)
    except (Exception, SystemExit):  # the retry stands
        logger.exception("A hook of task %s[%s] failed", task.name, request.id)
    finally:
        task.request_stack.pop()
    info(
        LOG_RETRY, {"id": request.id, "name": get_task_name(request, task.name), "exc": str(retry)}
    )
