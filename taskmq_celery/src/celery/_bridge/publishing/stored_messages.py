"""Store a Celery message directly as a job, without a broker queue in between."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import inf
from typing import TYPE_CHECKING, Any

from kombu.exceptions import OperationalError
from kombu.utils.uuid import uuid
from msgspec.structs import replace

from celery._bridge.engine import engine_for, translated
from celery._bridge.steps.suspension import is_broker_message
from taskmq import Call, TaskContext
from taskmq.call import Replacement
from taskmq.errors import ReleaseJob, RetryJob
from taskmq.frontend.tasks import limits_of_call
from taskmq.jobs.envelope import Envelope, Sealed, load
from taskmq.records import JobFilter
from taskmq.states import TERMINAL
from taskmq.transport import known_capabilities
from taskmq_celery.configuration.task_options import has_options
from taskmq_celery.execution.request_fields import message_parts
from taskmq_celery.message import (
    BODY,
    ID,
    LIMITED,
    MESSAGE,
    NO_JOB_ID,
    REQUEUED,
    REVOKED_HEADER,
    STORED,
    job_priority,
    task_id_of,
)
from taskmq_celery.wire.job_pages import UNFINISHED
from taskmq_celery.wire.messages import BrokerMessage, MessageReader, decode_body
from taskmq_celery.wire.priorities import engine_priority
from taskmq_celery.wire.send_time import CALLED_AT

from .submission import through_pauses

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["next_attempt", "queue_under_limits", "store_message", "store_received"]

STORE_DELAY = 5.0
MIN_STEP_TTL = 3600.0
"""The minimum seconds that a finished step is kept, so that a redelivered predecessor can find
it."""


def store_message(app: Celery, message: BrokerMessage, queue: str, *, once: bool = False) -> None:
    """Enqueue a task. An id that is in use runs again, as in Celery, unless ``once`` is set.

    Raises `kombu.exceptions.OperationalError`.
    """
    with translated():
        store, job = engine_for(app).transport, _job(app, message, queue)
        if through_pauses(app.conf, lambda: store.enqueue([job]))[0].created:
            return
        task_id, headers = job.envelope.id, message.headers
        (old,) = store.get([task_id])
        is_continued = headers.get("retries") or headers.get("replaced_task_nesting")
        if old is not None and job.envelope.headers.get(CALLED_AT, inf) <= (old.revoked_at or -inf):
            job = _job(app, message, queue, uuid(), revoked=True)  # a worker ends its canvas
        elif once and not is_continued:
            return
        elif old is not None and old.state not in TERMINAL:
            job = _job(app, message, queue, uuid())
        else:
            _free_id(app, task_id, headers)
        store.enqueue([job])


def store_received(app: Celery, envelope: Envelope) -> None:
    """Store a broker's message that has started, so that it runs again as a job. A redelivery finds
    that job. Raises `kombu.exceptions.OperationalError`."""
    headers, properties, *_ = message_parts(envelope)
    envelope = replace(envelope, eta=None, expires_at=None)
    with translated():
        store, job = engine_for(app).transport, _sealed(app, envelope, properties.get("priority"))
        if store.enqueue([job])[0].created:
            return
        found = store.find(JobFilter(ids=(envelope.id,), states=UNFINISHED))
        others = [each for each in (load(record.envelope) for record in found) if _is_job(each)]
        if any(MESSAGE in each.headers and message_parts(each)[0] == headers for each in others):
            return
        if others:
            renamed = {**envelope.headers, ID: task_id_of(envelope)}
            envelope = replace(envelope, id=uuid(), headers=renamed)
        else:
            _free_id(app, envelope.id, headers)
        store.enqueue([_sealed(app, envelope, properties.get("priority"))])


def queue_under_limits(
    app: Celery, ctx: TaskContext, args: Iterable[Any], kwargs: Mapping[str, Any]
) -> Replacement:
    """End a delivery that has not started, and whose sender did not know the limits of its task.
    It is queued again with them, which Celery's API does not count as a retry."""
    envelope = ctx.envelope
    if is_broker_message(app.conf, envelope):
        try:
            store_received(app, envelope)
        except OperationalError as error:
            raise ReleaseJob(f"it was not stored: {error}", delay=STORE_DELAY) from error
        return Replacement((), NO_JOB_ID)
    if BODY in envelope.headers:
        args, kwargs, _ = decode_body(app.conf, envelope)
    call = Call(ctx.app.tasks[envelope.task], tuple(args), kwargs)
    limits, fair = limits_of_call(call, envelope.queue, None)
    headers = {**envelope.headers, REQUEUED: envelope.headers.get(REQUEUED, 0) + 1, LIMITED: 1}
    limited = replace(envelope, limits=limits, fair=fair, eta=None, headers=headers)
    sealed = ctx._runtime.seal_envelope(limited)
    raise RetryJob("limits", delay=0.0, envelope=sealed, unlimited=True)


def _free_id(app: Celery, task_id: str, headers: Mapping[str, Any]) -> None:
    """Delete the finished job with this id. If the message replaces it, its signals go on."""
    store = engine_for(app).transport
    if headers.get("replaced_task_nesting") and known_capabilities(store).steps:
        from celery._bridge.steps.signals import pass_on_signals  # most programs send none

        pass_on_signals(app, task_id, task_id)
    if not store.forget([task_id]):
        store.bury([task_id])


def _is_job(envelope: Envelope) -> bool:
    """A worker also finds the messages that it holds."""
    return STORED in envelope.headers or MESSAGE not in envelope.headers


def next_attempt(app: Celery, ctx: TaskContext, message: BrokerMessage, queue: str) -> Sealed:
    """A retry's message as the new envelope of the running job."""
    envelope, old = _job(app, message, queue, ctx.id).envelope, ctx.envelope
    envelope = replace(envelope, workflow=old.workflow, enqueued_at=old.enqueued_at)
    return ctx._runtime.seal_envelope(envelope)


def _job(
    app: Celery,
    message: BrokerMessage,
    queue: str,
    job_id: str | None = None,
    revoked: bool = False,
) -> Sealed:
    envelope = MessageReader(app, trusted=True).read(message, queue, job_id).envelope
    envelope = replace(
        envelope,
        sent_at=None,
        workflow=str(message.headers.get("root_id") or envelope.id),
        headers={**envelope.headers, REVOKED_HEADER: True} if revoked else envelope.headers,
    )
    return _sealed(app, envelope, message.properties.get("priority"))


def _sealed(app: Celery, envelope: Envelope, priority: object) -> Sealed:
    envelope = replace(
        envelope,
        priority=job_priority(engine_priority(app, priority)) or 0,
        result_ttl=max(envelope.result_ttl, MIN_STEP_TTL),
        headers={**envelope.headers, STORED: True},
    )
    return engine_for(app)._runtime.seal_envelope(_with_limits(app, envelope))


def _with_limits(app: Celery, envelope: Envelope) -> Envelope:
    """Add the limits and the fair key of the task's ``taskmq={...}`` options."""
    engine = engine_for(app)
    if not has_options(app._tasks.get(envelope.task)):
        return envelope
    if BODY in envelope.headers:
        args, kwargs, _ = decode_body(app.conf, envelope)
    else:
        args, kwargs = engine.arguments_of(envelope)
    call = Call(engine.job_named(envelope.task), tuple(args), kwargs)
    limits, fair = limits_of_call(call, envelope.queue, None)
    return replace(envelope, limits=limits, fair=fair)
