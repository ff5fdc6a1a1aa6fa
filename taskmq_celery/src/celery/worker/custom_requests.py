"""Call the hooks of a task's custom ``Request`` class in the worker's main process.

A prefork child sends each call to the worker, which keeps one request object for the whole run.
"""

from __future__ import annotations

import copy
import logging
import os
import pickle
import time
from typing import Any

from billiard.einfo import ExceptionWithTraceback

from celery._bridge.steps.suspension import SUSPENDED
from celery.exceptions import Retry
from celery.utils.serialization import get_pickleable_exception
from taskmq_celery.execution.received_job import ReceivedJob

from .strategy import received_requests, request_of

__all__ = (
    "call_hook",
    "pickleable_info",
    "report_accepted",
    "report_outcome",
    "running_request",
    "take_request",
)

logger = logging.getLogger("celery.worker.request")

_running: dict[str, Any] = {}
"""The custom requests of the running jobs, by job id."""


def report_accepted(task: Any, job: ReceivedJob, hostname: str) -> None:
    """This process is about to run the job."""
    _call_in_worker(task, job, hostname, "on_accepted", os.getpid(), time.monotonic())


def report_outcome(task: Any, job: ReceivedJob, hostname: str, answer: Any) -> None:
    """Report the tracer's result. The hooks cannot change how the job ends."""
    if answer.info is not None and answer.info.state == SUSPENDED:
        _call_in_worker(task, job, hostname, SUSPENDED)
        return
    if answer.info is None and answer.runtime is not None:
        end = 0, answer.retstr, answer.runtime
    else:
        info = answer.retval if job.send_to_worker is None else pickleable_info(answer.retval)
        end = 1, info, answer.runtime
    _call_in_worker(task, job, hostname, "on_success", end)


def _call_in_worker(task: Any, job: ReceivedJob, hostname: str, hook: str, *args: object) -> None:
    if job.send_to_worker is None:
        call_hook(task, job, hostname, hook, *args)
    else:
        job.send_to_worker(pickle.dumps((hook, args)))


def call_hook(task: Any, job: ReceivedJob, hostname: str, hook: str, *args: object) -> None:
    """In the worker: call ``on_accepted`` or ``on_success``, and log its errors. After a
    suspension, only forget the request."""
    try:
        request = take_request(task, job, hostname)
        if hook == "on_accepted":
            _running[job.delivery.job_id] = request
            request.on_accepted(*args)
        elif hook != SUSPENDED:
            request.on_success(*args)
    except Exception:
        logger.exception("Request.%s failed for task %s[%s]", hook, job.name, job.id)


def running_request(task: Any, job: ReceivedJob, hostname: str) -> Any:
    """The request that earlier hooks of this run were called on, or a new one."""
    return _running.get(job.delivery.job_id) or request_of(task.app, hostname, job, task)


def take_request(task: Any, job: ReceivedJob, hostname: str) -> Any:
    """Like `running_request`, and forget it."""
    key = job.delivery.job_id
    known = _running.pop(key, None), received_requests.pop(key, None)
    return known[1] or known[0] or request_of(task.app, hostname, job, task)


def pickleable_info(einfo: Any) -> Any:
    """A copy of an ``ExceptionInfo`` with an exception that the worker can unpickle."""
    error = einfo.exception
    if isinstance(error, ExceptionWithTraceback):
        error = error.exc
    if isinstance(error, Retry):
        error = Retry(error.message, error.exc and get_pickleable_exception(error.exc), error.when)
    einfo = copy.copy(einfo)
    einfo.exception = get_pickleable_exception(error)
    einfo.type = type(einfo.exception)
    return einfo
