"""Read a task's state from its result backend, for the dashboard and ``taskmq inspect``."""

from __future__ import annotations

import datetime
import json
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from celery.backends.native import NativeBackend
from celery.backends.rpc import RPCBackend
from taskmq.codec import JSON, Payload
from taskmq.errors import MessageError, TransportUnavailable
from taskmq.jobs.envelope import load
from taskmq.records import Failure, JobRecord
from taskmq.states import TERMINAL, JobState
from taskmq.transport.event_source import UNKNOWN, observed_envelope
from taskmq_celery.configuration.engine_config import is_wanted
from taskmq_celery.message import ID
from taskmq_celery.wire.monitoring.reprs import without_call

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["backend_record", "backend_state"]

STATES = {
    "SUCCESS": JobState.SUCCEEDED,
    "FAILURE": JobState.FAILED,
    "RETRY": JobState.RETRYING,
    "REVOKED": JobState.REVOKED,
}
"""Any other state was written while the task ran, and says nothing about its end."""


def backend_state(app: Celery, job: JobRecord) -> Mapping[str, Any] | None:
    """See `OperatorPorts.backend_state`."""
    task_id = job.id
    with suppress(MessageError):
        task_id = load(job.envelope).headers.get(ID, task_id)
    return _meta(app, task_id)


def backend_record(app: Celery, task_id: str) -> JobRecord | None:
    """See `OperatorPorts.backend_record`.

    The arguments that ``result_extended`` stores are left out: the backend does not say which of
    them the sender hid.
    """
    meta = _meta(app, task_id)
    if not meta or meta.get("status", "PENDING") == "PENDING":
        return None
    state, value = STATES.get(meta["status"], JobState.UNKNOWN), meta.get("result")
    result = failure = None
    if state is JobState.SUCCEEDED:
        result = Payload(JSON, json.dumps(value, default=str, skipkeys=True).encode())
    elif state in (JobState.FAILED, JobState.RETRYING):
        trace, message = without_call(str(meta.get("traceback") or "")), without_call(str(value))
        failure = Failure(type=type(value).__name__, message=message, traceback=trace)
    task, retries = str(meta.get("name") or UNKNOWN), meta.get("retries")
    return JobRecord(
        id=task_id,
        task=task,
        queue=str(meta.get("queue") or UNKNOWN),
        state=state,
        priority=0,
        attempt=1 + (retries if isinstance(retries, int) else 0),
        deliveries=0,
        reclaims=0,
        max_deliveries=0,
        enqueued_at=0.0,
        visible_at=0.0,
        envelope=b"" if failure is None else observed_envelope(task_id, task, None),
        finished_at=_instant(meta.get("date_done")) if state in TERMINAL else None,
        worker=str(meta["worker"]) if meta.get("worker") else None,
        result=result,
        failure=failure,
    )


def _meta(app: Celery, task_id: str) -> Mapping[str, Any] | None:
    """``None`` without a backend to ask, and empty if its serializer is not JSON."""
    if not is_wanted(app.backend_cls or app.conf.result_backend):
        return None
    try:
        backend = app.backend
        # The first keeps its states in the engine's store, and the second sends them to the caller.
        if isinstance(backend, (NativeBackend, RPCBackend)):
            return None
        if backend.content_type != "application/json":
            return {}
        state: Mapping[str, Any] = backend.get_task_meta(task_id, cache=False)
    except Exception as error:  # each backend has its own errors, whose text may have a password
        raise TransportUnavailable(
            f"the result backend cannot be read ({type(error).__name__})"
        ) from error
    return state


def _instant(value: object) -> float | None:
    try:
        moment = (
            value
            if isinstance(value, datetime.datetime)
            else datetime.datetime.fromisoformat(str(value))
        )
    except ValueError:
        return None
    return moment.replace(tzinfo=moment.tzinfo or datetime.timezone.utc).timestamp()
