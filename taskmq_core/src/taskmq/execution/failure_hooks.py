"""Call ``on_failure`` for a job that became a dead letter outside of an attempt.

The worker that notices such a failure may not have the task, and its loop must not run the
program's code. So it adds a built-in job to the dead letter's queue, and that job calls the hook.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import TYPE_CHECKING

from msgspec.structs import replace

from taskmq.errors import ReleaseJob, RemoteError, TaskmqError, TransportUnavailable, WorkerLost
from taskmq.jobs.deliveries import OUTAGE_DELAY, delivery_of
from taskmq.jobs.envelope import Envelope, Sealed, try_load
from taskmq.records import Dropped, JobRecord
from taskmq.states import JobState
from taskmq.steps.definitions import CALL_ON_FAILURE
from taskmq.steps.internal_jobs import internal_call
from taskmq.tasks.context import TaskContext
from taskmq.tasks.middleware import Run
from taskmq.transport import Delivery, Transport

from .task_hooks import call_hook

if TYPE_CHECKING:
    from taskmq.client.runtime import Runtime

__all__ = ["call_on_failure", "hook_job"]

logger = logging.getLogger("taskmq.executor")

WITHOUT_HOOK = ("expired", "revoked", "malformed", "unknown_task", "unsupported_version")
"""The reasons of jobs that have not failed, or for which no worker has a task."""


def hook_job(runtime: Runtime, job: Dropped) -> Sealed | None:
    """The built-in job for a job that has ended, unless there is no hook to call."""
    task = runtime.tasks.find(job.task)
    if job.reason in WITHOUT_HOOK or (
        task is not None and "on_failure" not in task._taskmq_spec.hooks
    ):
        return None
    call = internal_call(runtime.tasks, CALL_ON_FAILURE, job.queue, job.job_id)
    sealed = runtime.seal(call, runtime.clock.now())
    return Sealed(sealed.envelope, sealed.data)  # a full queue must not refuse it


def call_on_failure(own: TaskContext, job_id: str) -> None:
    """The body of the built-in job. A dead letter that was replayed or deleted needs no hook."""
    runtime = own._runtime
    if not runtime.front_end.has_native_tasks:
        return
    try:
        (job,) = runtime.transport.get([job_id])
        envelope = try_load(job.envelope) if job and job.state is JobState.FAILED else None
        if job is None or envelope is None:
            return
        delivery = _last_delivery(runtime.transport, job, envelope)
    except TransportUnavailable as outage:
        raise ReleaseJob(str(outage), delay=OUTAGE_DELAY) from outage
    task = runtime.tasks.find(job.task)
    if task is None:
        logger.warning("on_failure of job %s is not called: no task %s here", job.id, job.task)
    elif "on_failure" in task._taskmq_spec.hooks:
        error = _error_of(job)
        context = TaskContext(runtime.app, delivery, envelope, worker=own.worker, clock=own.clock)
        run = Run(context, task, [], {}, error=error, killed=True)
        with suppress(TaskmqError):
            run.args, run.kwargs = context.arguments
        context.call_with_variables(runtime.middleware.recover_variables, run, error)
        call_hook(task, "on_failure", context, error)


def _last_delivery(store: Transport, job: JobRecord, envelope: Envelope) -> Delivery:
    """A stand-in without a lease. Its inputs are the dependencies' results that are stored."""
    ids = [each.job for each in envelope.after if each.into is not None]
    inputs = {each.id: each.result for each in store.get(ids) if each and each.result}
    return replace(delivery_of(job), inputs=inputs)


def _error_of(job: JobRecord) -> Exception:
    reason, failure = job.dead_reason or "", job.failure
    if reason == "worker_lost":  # `failure` is that of an earlier attempt
        return WorkerLost(f"job {job.id} was given up, because its worker was lost")
    if failure is None:
        return RemoteError(reason, f"job {job.id}", reason=reason)
    return RemoteError(failure.type, failure.message, failure.traceback, reason)
