"""The built-in jobs that act on another job's steps. `taskmq.execution.builtin_tasks` registers
them."""

from __future__ import annotations

import base64
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from taskmq.call import Call, Options
from taskmq.codec import JSON
from taskmq.codec.payload_references import OFFLOADED
from taskmq.errors import (
    DecodeError,
    DecryptionError,
    PayloadUnavailable,
    ReleaseJob,
    StoreFull,
    TransportUnavailable,
)
from taskmq.jobs.deliveries import DEDUP_PREFIX, OUTAGE_DELAY, ParkWithoutKey
from taskmq.jobs.envelope import Dependency
from taskmq.jobs.failures import describe
from taskmq.jobs.key_scopes import dedup_claim
from taskmq.records import Loss
from taskmq.states import JobState
from taskmq.transport import checkpoints_of
from taskmq.transport.documents import step_records as records

from .continuations import latest_job
from .definitions import DELIVER_OUTCOME, DELIVER_SIGNAL, REVOKE_CHILDREN

if TYPE_CHECKING:
    from taskmq.client.runtime import Runtime
    from taskmq.tasks.context import TaskContext

__all__ = [
    "DELIVER_OUTCOME",
    "DELIVER_SIGNAL",
    "REVOKE_CHILDREN",
    "cleanup_call",
    "internal_call",
    "revoke_children",
    "run_internal_job",
]

TOP_PRIORITY = 9
RELAY_DELAY = 0.5


def internal_call(runtime: Runtime, task: str, queue: str, *args: str) -> Call[Any]:
    """A built-in job that goes ahead of the queue's other jobs, and leaves no record."""
    options = Options(
        queue=queue, priority=TOP_PRIORITY, store_result=False, result_ttl=0.0, codec=JSON
    )
    return Call(runtime.tasks[task], args, {}, options)


def cleanup_call(context: TaskContext) -> Call[Any]:
    """The built-in job that revokes a job's awaited children and releases its dedup key, if the job
    is revoked or deleted. Its id is fixed, so it is stored once."""
    envelope, scope = context.envelope, context._runtime.middleware.scope_headers
    keys = () if envelope.dedup is None else (dedup_claim(envelope, scope),)
    return replace(
        internal_call(context._runtime, REVOKE_CHILDREN, context.queue, context.id, *keys),
        id=f"{context.id}.children",
        after=(Dependency(context.id),),
        run_if="failed",
    )


def run_internal_job(context: TaskContext, job_id: str, *args: str) -> None:
    """Do the work of the running built-in job for the job ``job_id``."""
    try:
        if context.task == DELIVER_OUTCOME:
            _deliver_outcome(context, job_id)
        elif context.task == DELIVER_SIGNAL:
            _deliver_signal(context._runtime, job_id, *args)
        elif (context.delivery.losses or {})[job_id].state != JobState.FAILED:
            revoke_children(
                context._runtime, job_id
            )  # a dead letter may be replayed, and need them
            for key in args:
                context._runtime.transport.surrender(DEDUP_PREFIX + key, job_id)
    except DecryptionError as error:
        raise ParkWithoutKey(str(error), delay=OUTAGE_DELAY) from error
    except (PayloadUnavailable, StoreFull, TransportUnavailable) as error:
        raise ReleaseJob(str(error), delay=OUTAGE_DELAY) from error


def revoke_children(runtime: Runtime, job_id: str, *, terminate: bool = False) -> None:
    """Revoke the children that a job waits for. Raises `TransportError`."""
    children = records.read(runtime.transport, job_id).awaited_children()
    if children:
        runtime.transport.revoke(children, terminate=terminate, by=f"job {job_id}")


def _deliver_signal(runtime: Runtime, job_id: str, document: str, data: str) -> None:
    if not runtime.front_end.add_signal(job_id, document, base64.b64decode(data)):
        job = latest_job(runtime.job_store, job_id)
        if job is not None and not runtime.front_end.has_finished(job_id, job):
            raise ReleaseJob("its job is still in the outbox", delay=RELAY_DELAY)


def _deliver_outcome(context: TaskContext, parent: str) -> None:
    runtime, inputs, losses = (
        context._runtime,
        context.delivery.inputs or {},
        context.delivery.losses or {},
    )
    outcomes = []
    for child in context.envelope.after:
        result, loss = inputs.get(child.job), losses.get(child.job)
        if result is not None and result.codec == OFFLOADED and runtime.offload is not None:
            # The child's payload is deleted with the child, so the parent needs its own.
            try:
                result = runtime.offload.send_result(parent, runtime.offload.fetch_result(result))
            except DecryptionError:
                raise
            except DecodeError as error:
                result, loss = None, Loss(state=JobState.FAILED, failure=describe(error))
        outcomes.append(records.ChildOutcome(result, loss))
    document = {records.outcome_name(context.id): records.encode(outcomes)}
    checkpoints_of(runtime.transport).wake(parent, document)
