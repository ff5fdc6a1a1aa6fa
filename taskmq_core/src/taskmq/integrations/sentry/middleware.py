"""Middleware that carries Sentry's trace to jobs and reports their failures."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any

import sentry_sdk
from sentry_sdk.scope import Scope, use_isolation_scope, use_scope

from taskmq import logs
from taskmq.app import App
from taskmq.base.first_use import SetupLock
from taskmq.call import Call
from taskmq.errors import ControlSignal, WorkerLost
from taskmq.execution.run_secrets import jobs_of, running_jobs
from taskmq.records import Dropped
from taskmq.scheduler.template import SCHEDULE
from taskmq.states import JobState
from taskmq.steps.methods import STEP_TASKS
from taskmq.tasks.batching import batch_policy_of
from taskmq.tasks.context import TaskContext
from taskmq.tasks.middleware import Middleware, Run
from taskmq.transport import Settlement

from .crons import check_in
from .job_context import describe_job
from .options import active_integration
from .scrubbing import scrub_client
from .sdk_versions import capture_unhandled, ignore_logger, start_root_span

__all__ = ["SentryMiddleware", "attach"]

TRACE, BAGGAGE = "sentry-trace", "baggage"
FLUSH_TIMEOUT = 0.5
_attaching = SetupLock()


def attach(app: App) -> bool:
    """Add the middleware to ``app`` if Sentry is on. Return whether the app has it now."""
    if active_integration() is None:
        return False
    with _attaching:
        if not any(isinstance(each, SentryMiddleware) for each in app._runtime.middleware):
            app.add_middleware(SentryMiddleware())
            app._runtime.front_end.report_endings = _dead_letter_reporter(app)
        scrub_client()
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

    ignores_headers = True
    submits_without_blocking = True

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
            check_in(run.context, JobState.RUNNING)
            try:
                yield
            except ControlSignal as signal:  # raised again outside the span, which has not failed
                attempt.signal = signal
        if attempt.signal is not None:
            raise attempt.signal

    def after_run(self, run: Run, state: JobState) -> None:
        attempt: _Attempt | None = run.data.pop(self, None)
        check_in(run.context, state)
        error = run.error
        if state is not JobState.FAILED or error is None or active_integration() is None:
            return
        is_lost = run.killed and isinstance(error, WorkerLost)  # see `DeadLetterReporter`
        if is_lost or isinstance(error, run.task.policy.throws):
            return
        with ExitStack() as stack:
            if attempt is None:  # it was killed, or it shared a call with other jobs
                attempt = stack.enter_context(_scopes_of(run))
            stack.enter_context(use_isolation_scope(attempt.isolation))
            stack.enter_context(use_scope(attempt.current))
            capture_unhandled(error, in_batch=batch_policy_of(run.task) is not None)
        if run.context._runtime.send_to_worker is not None:
            _flush_child(run.context)


def _flush_child(job: TaskContext) -> None:
    """The next job may kill this process, and its unsent events with it."""
    seconds, limit = FLUSH_TIMEOUT, job.envelope.hard_timeout
    if limit is not None:
        seconds = min(seconds, (job.started_at + limit - job.clock.now()) / 2)
    if seconds > 0:
        sentry_sdk.flush(seconds)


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
    details = {
        "task": job.task,
        "id": job.id,
        "queue": job.queue,
        "attempt": job.attempt,
        "worker": job.worker,
    }
    rest_of_batch = running_jobs()[1:]
    scrub_client()  # the program may have called `init` again
    with sentry_sdk.isolation_scope() as isolation:
        isolation.clear_breadcrumbs()
        isolation.add_event_processor(
            lambda event, hint: describe_job(details, [*jobs_of(job), *rest_of_batch], event, hint)
        )
        # A Celery message has the trace in its headers.
        headers = {name: job.headers[name] for name in (TRACE, BAGGAGE) if name in job.headers}
        with start_root_span(job.task, dict(job.trace or headers), attributes, sampling):
            attempt = _Attempt(isolation, sentry_sdk.get_current_scope().fork())
            try:
                yield attempt
            finally:
                attempt.current = sentry_sdk.get_current_scope().fork()


def _dead_letter_reporter(app: App) -> Callable[[Sequence[Settlement | Dropped]], None]:
    """Created at its first call, so that a producer imports no worker code."""

    def report(endings: Sequence[Settlement | Dropped]) -> None:
        from .dead_letters import DeadLetterReporter

        app._runtime.front_end.report_endings = DeadLetterReporter(app)
        app._runtime.front_end.report_endings(endings)

    return report
