"""Run the built-in jobs that act on another job's steps."""

from __future__ import annotations

import base64
from typing import TYPE_CHECKING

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
from taskmq.jobs.failures import describe
from taskmq.records import Loss
from taskmq.states import JobState
from taskmq.steps.continuations import latest_job
from taskmq.steps.definitions import DELIVER_OUTCOME, DELIVER_SIGNAL
from taskmq.transport import checkpoints_of
from taskmq.transport.documents import step_records as records

if TYPE_CHECKING:
    from taskmq.client.runtime import Runtime
    from taskmq.tasks.context import TaskContext

__all__ = ["run_step_job"]

RELAY_DELAY = 0.5


def run_step_job(context: TaskContext, job_id: str, *args: str) -> None:
    """Do the work of the running built-in job for the job ``job_id``."""
    try:
        if context.task == DELIVER_OUTCOME:
            _deliver_outcome(context, job_id)
        elif context.task == DELIVER_SIGNAL:
            _deliver_signal(context._runtime, job_id, *args)
        elif (context.delivery.losses or {})[job_id].state != JobState.FAILED:
            # A dead letter may be replayed, and need its children.
            _revoke_children(context._runtime, job_id)
            for key in args:
                context._runtime.transport.surrender(DEDUP_PREFIX + key, job_id)
    except DecryptionError as error:
        raise ParkWithoutKey(str(error), delay=OUTAGE_DELAY) from error
    except (PayloadUnavailable, StoreFull, TransportUnavailable) as error:
        raise ReleaseJob(str(error), delay=OUTAGE_DELAY) from error


def _revoke_children(runtime: Runtime, job_id: str) -> None:
    """Revoke the children that a job waits for. Raises `TransportError`."""
    children = records.read(runtime.transport, job_id).awaited_children()
    if children:
        runtime.transport.revoke(children, by=f"job {job_id}")


def _deliver_signal(runtime: Runtime, job_id: str, document: str, data: str) -> None:
    if not runtime.front_end.add_signal(job_id, document, base64.b64decode(data)):
        job = latest_job(runtime.job_store, job_id)
        if job is not None and not runtime.front_end.has_finished(job_id, job):
            raise ReleaseJob("its job is still in the outbox", delay=RELAY_DELAY)


def _deliver_outcome(context: TaskContext, parent: str) -> None:
    runtime, delivery = context._runtime, context.delivery
    inputs, losses = delivery.inputs or {}, delivery.losses or {}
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
