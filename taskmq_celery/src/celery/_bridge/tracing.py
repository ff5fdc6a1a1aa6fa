"""OpenTelemetry spans for a Celery app, from Celery's signals.

No span is created for a message or a run while opentelemetry-instrumentation-celery is active.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from opentelemetry import context, propagate, trace
from opentelemetry.context import Context
from opentelemetry.trace import StatusCode, Tracer

from celery import signals
from celery._bridge.native.options import needs_store
from taskmq import App, Call, current_task
from taskmq.base.introspection.signatures import signature_of
from taskmq.errors import HardTimeLimit
from taskmq.frontend.tracing import (
    FlushSpans,
    MaskedCall,
    MaskedEnvelope,
    MaskedJob,
    SubmitTracing,
    job_attributes,
    record_error,
    start_consumer_span,
    start_producer_span,
)
from taskmq.hooks import WorkerHook
from taskmq.jobs.deliveries import Outcome
from taskmq.jobs.envelope import load
from taskmq.transport import DeadLetter, Delegate, Nack, RetryLater, Settlement
from taskmq_celery.execution.received_job import ReceivedJob

if TYPE_CHECKING:
    from taskmq.frontend.workers import Worker

__all__ = ["trace_celery_app"]

RUN_SPAN = "_taskmq_span"
"""The attribute of ``task.request`` that holds the run's span and its context token."""
HARD_TIME_LIMIT = f"{HardTimeLimit.__module__}.{HardTimeLimit.__qualname__}"
WORKER_LOST = "billiard.exceptions.WorkerLostError"
RECEIVERS = ("before_task_publish", "after_task_publish", "task_prerun", "task_postrun")


def trace_celery_app(engine: App, tracer: Tracer) -> None:
    """Trace the tasks of this process. Signals are global, so the last tracer applies."""
    receivers = _SignalTracing(tracer)
    for name in RECEIVERS:
        signal = getattr(signals, name)
        signal.disconnect(dispatch_uid=__name__)
        signal.connect(getattr(receivers, name), weak=False, dispatch_uid=__name__)
    engine.add_middleware(_NativeJobTracing(tracer))
    engine.add_hook(FlushSpans())
    engine.add_hook(_KilledRunTracing(tracer))


def _is_instrumented() -> bool:
    module = sys.modules.get("opentelemetry.instrumentation.celery")
    if module is None:
        return False
    kind = module.CeleryInstrumentor
    # It is a singleton, and `__init__` resets its state in some releases.
    return bool(kind.__new__(kind).is_instrumented_by_opentelemetry)


def _parent(request: Any, stored: Mapping[str, str]) -> Context:
    """The producer's context: from the message's headers, or else from the envelope."""
    fields = propagate.get_global_textmap().fields
    headers = {name: text for name in fields if isinstance(text := request.get(name), str)}
    return propagate.extract({**stored, **headers})


def _kill_reason(settlement: Settlement) -> tuple[str, str] | None:
    """The error type and message, if the run's process died or was killed at its time limit."""
    if isinstance(settlement, Nack):
        return "WorkerLostError", settlement.detail
    if isinstance(settlement, DeadLetter) and settlement.failure.type == HARD_TIME_LIMIT:
        return "TimeLimitExceeded", settlement.failure.message
    # With retry_on_worker_lost, a lost run ends as a retry or a failure.
    if isinstance(settlement, DeadLetter) and settlement.reason == "worker_lost":
        return "WorkerLostError", settlement.failure.message
    if isinstance(settlement, RetryLater) and settlement.failure.type == WORKER_LOST:
        return "WorkerLostError", settlement.failure.message
    if isinstance(settlement, Delegate) and settlement.error_type == WORKER_LOST:
        return "WorkerLostError", "its process was lost"
    return None


class _KilledRunTracing(WorkerHook):
    """A failed span for each run whose own span was lost with its process."""

    def __init__(self, tracer: Tracer) -> None:
        self._tracer = tracer

    def on_outcomes(self, worker: Worker, outcomes: Sequence[Outcome]) -> None:
        for outcome in outcomes:
            reason = _kill_reason(outcome.settlement)
            if reason is None or worker.config.pool != "processes" or _is_instrumented():
                continue
            delivery = outcome.settlement.delivery
            envelope = load(delivery.envelope)
            job = ReceivedJob(worker.app, delivery, envelope, worker.name)
            span = start_consumer_span(
                self._tracer,
                job_attributes(job.name, job.queue, job.id),
                _parent(job.request, envelope.trace),
                attempt=job.request["retries"] + 1,
                priority=envelope.priority,
                worker=worker.name,
            )
            span.set_attribute("error.type", reason[0])
            span.set_status(StatusCode.ERROR, reason[1])
            span.end()


class _NativeJobTracing(SubmitTracing):
    """Producer spans for the jobs that are stored without a message, and so without signals."""

    def before_submit(self, call: Call[Any]) -> Call[Any]:
        return super().before_submit(call) if needs_store(call) else call


class _SignalTracing:
    def __init__(self, tracer: Tracer) -> None:
        self._tracer = tracer
        self._publishing = threading.local()

    def before_task_publish(
        self, sender: str, headers: dict[str, Any], routing_key: str | None = None, **_: Any
    ) -> None:
        if _is_instrumented():
            return
        if (failed := vars(self._publishing).pop("span", None)) is not None:
            failed.set_status(StatusCode.ERROR, "the message was not published")
            failed.end()
        job = job_attributes(sender, routing_key or "", headers.get("id"))
        span = self._publishing.span = start_producer_span(self._tracer, job, None)
        propagate.inject(headers, trace.set_span_in_context(span))

    def after_task_publish(self, **_: Any) -> None:
        if (span := vars(self._publishing).pop("span", None)) is not None:
            span.end()

    def task_prerun(self, task: Any, task_id: str, **_: Any) -> None:
        if _is_instrumented():
            return
        request, job = task.request, current_task(None)
        if request.is_eager or job is None:
            parent, queue, priority = context.get_current(), "", 0
        else:
            parent = _parent(request, job.trace)
            queue, priority = job.queue, job.envelope.priority
        span = start_consumer_span(
            self._tracer,
            job_attributes(task.name, queue, task_id),
            parent,
            attempt=(request.retries or 0) + 1,
            priority=priority,
            worker=request.hostname or "",
        )
        setattr(request, RUN_SPAN, (span, context.attach(trace.set_span_in_context(span, parent))))

    def task_postrun(self, task: Any, state: str | None, retval: Any, **_: Any) -> None:
        opened = vars(task.request).pop(RUN_SPAN, None)
        if opened is None:
            return
        span, token = opened
        context.detach(token)
        if state == "SUCCESS":
            span.set_status(StatusCode.OK)
        elif state in ("FAILURE", "RETRY", "REJECTED") and isinstance(retval, BaseException):
            cause = getattr(retval, "exc", None)
            error = cause if isinstance(cause, BaseException) else retval
            record_error(span, error, _masked_jobs(task))
            span.set_attribute("taskmq.will_retry", state == "RETRY")
        span.end()


def _masked_jobs(task: Any) -> list[MaskedJob]:
    """The request has the decoded arguments, and the delivery has the sender's reprs."""
    request, job = task.request, current_task(None)
    args, named = request.args or (), dict(request.kwargs or {})
    with suppress(TypeError, ValueError):  # the native app does not know this task's signature
        named |= signature_of(task.run).bind_partial(*args).arguments
    call = MaskedCall(task.app.engine._runtime, task.name, args, named)
    return (
        [call] if job is None else [call, MaskedEnvelope(job._runtime, job.envelope, job.delivery)]
    )
