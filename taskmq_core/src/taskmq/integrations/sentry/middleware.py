"""Middleware that carries Sentry's trace to jobs and reports their failures."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

import sentry_sdk
from sentry_sdk.scope import Scope, use_isolation_scope, use_scope

from taskmq import logs
from taskmq.app import App
from taskmq.call import Call
from taskmq.errors import ControlSignal, RejectJob
from taskmq.middleware import Middleware, Run
from taskmq.scheduler.template import SCHEDULE
from taskmq.states import JobState
from taskmq.steps.methods import STEP_TASKS

from .job_context import describe_job
from .options import active_integration
from .sdk_versions import capture_unhandled, ignore_logger, start_root_span

__all__ = ["SentryMiddleware", "attach"]

TRACE, BAGGAGE = "sentry-trace", "baggage"
_attaching = threading.Lock()


def attach(app: App) -> bool:
    """Add the middleware to ``app`` if Sentry is on. Return whether the app has it now."""
    if active_integration() is None:
        return False
    with _attaching:
        if not any(isinstance(each, SentryMiddleware) for each in app.middleware):
            app.add_middleware(SentryMiddleware())
    ignore_logger(logs.logger.name)  # it logs the same failures, without their local variables
    return True


@dataclass
class _Attempt:
    """The scopes of an attempt. They are needed again when its outcome is known."""

    isolation: Scope
    current: Scope
    signal: ControlSignal | None = None


class SentryMiddleware(Middleware):
    """Gives each attempt its own scope and span, and reports a job that has failed for good."""

    def before_submit(self, call: Call[Any]) -> Call[Any] | None:
        integration = active_integration()
        carrier = dict(call.with_.trace or {})
        if integration is None or not integration.propagate_traces or TRACE in carrier:
            return None
        is_scheduled = SCHEDULE in (call.with_.headers or {})  # each run starts a trace
        if is_scheduled or (parent := sentry_sdk.get_traceparent()) is None:
            return None
        carrier[TRACE] = parent
        if baggage := ",".join(filter(None, (carrier.get(BAGGAGE), sentry_sdk.get_baggage()))):
            carrier[BAGGAGE] = baggage
        return call.options(trace=carrier)

    @contextmanager
    def around_run(self, run: Run) -> Iterator[None]:
        if active_integration() is None or run.context.task in STEP_TASKS:
            yield
            return
        with _scopes_of(run) as attempt:
            run.data[self] = attempt
            try:
                yield
            except ControlSignal as signal:  # raised again outside the span, which has not failed
                attempt.signal = signal
        if attempt.signal is not None:
            raise attempt.signal

    def after_run(self, run: Run, state: JobState) -> None:
        attempt: _Attempt | None = run.data.pop(self, None)
        error = run.error
        if state is not JobState.FAILED or error is None or active_integration() is None:
            return
        is_rejected = attempt is not None and isinstance(attempt.signal, RejectJob)
        if is_rejected or isinstance(error, (RejectJob, *run.task.policy.throws)):
            return
        with ExitStack() as stack:
            if attempt is None:  # its process died, or it shared a call with other jobs
                attempt = stack.enter_context(_scopes_of(run))
            stack.enter_context(use_isolation_scope(attempt.isolation))
            stack.enter_context(use_scope(attempt.current))
            capture_unhandled(error)


@contextmanager
def _scopes_of(run: Run) -> Iterator[_Attempt]:
    job = run.context
    attributes = {
        "messaging.system": "taskmq",
        "messaging.destination.name": job.queue,
        "messaging.message.id": job.id,
        "messaging.message.retry.count": job.attempt - 1,
    }
    sampling = {"taskmq_job": {"task": job.task, "args": run.args, "kwargs": run.kwargs}}
    with sentry_sdk.isolation_scope() as isolation:
        isolation.clear_breadcrumbs()
        isolation.add_event_processor(partial(describe_job, run))
        # A Celery message has the trace in its headers.
        headers = {name: job.headers[name] for name in (TRACE, BAGGAGE) if name in job.headers}
        with start_root_span(job.task, dict(job.trace or headers), attributes, sampling):
            attempt = _Attempt(isolation, sentry_sdk.get_current_scope().fork())
            try:
                yield attempt
            finally:
                attempt.current = sentry_sdk.get_current_scope().fork()
