"""Start and end producer and consumer spans, with OpenTelemetry's messaging attributes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from opentelemetry.context import Context
from opentelemetry.trace import Link, Span, SpanKind, StatusCode, Tracer

from taskmq.admin.masking.output import MaskedJob, mask
from taskmq.jobs.failures import describe

__all__ = ["job_attributes", "record_error", "start_consumer_span", "start_producer_span"]


def job_attributes(task: str, queue: str, job_id: str | None) -> dict[str, Any]:
    """The attributes that every span of a job has."""
    attributes = {
        "messaging.system": "taskmq",
        "messaging.destination.name": queue,
        "messaging.message.type": task,
    }
    return attributes if job_id is None else {**attributes, "messaging.message.id": job_id}


def start_producer_span(
    tracer: Tracer, job: dict[str, Any], parent: Context | None, links: Sequence[Link] = ()
) -> Span:
    """Start the span of a submit. ``job`` comes from `job_attributes`."""
    attributes = {**job, "messaging.operation.name": "send", "messaging.operation.type": "send"}
    name = f"send {job['messaging.destination.name']}"
    return tracer.start_span(name, parent, SpanKind.PRODUCER, attributes, links)


def start_consumer_span(
    tracer: Tracer,
    job: dict[str, Any],
    parent: Context,
    *,
    attempt: int,
    priority: int,
    worker: str,
) -> Span:
    """Start the span of an attempt. ``job`` comes from `job_attributes`."""
    attributes = {
        **job,
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "taskmq.attempt": attempt,
        "taskmq.priority": priority,
        "taskmq.worker": worker,
    }
    name = f"task {job['messaging.message.type']}"
    return tracer.start_span(name, parent, SpanKind.CONSUMER, attributes)


def record_error(span: Span, error: BaseException, jobs: Sequence[MaskedJob] = ()) -> None:
    """Mark a span as failed, without the secrets of ``jobs``."""
    kind = type(error)
    span.set_attribute(
        "error.type", f"{kind.__module__}.{kind.__qualname__}".removeprefix("builtins.")
    )
    if not span.is_recording():
        return
    failure = describe(error)
    message = str(mask(failure.message, jobs, "error"))
    stacktrace = str(mask(failure.traceback, jobs, "traceback"))
    span.set_status(StatusCode.ERROR, message)
    span.record_exception(error, {"exception.message": message, "exception.stacktrace": stacktrace})
