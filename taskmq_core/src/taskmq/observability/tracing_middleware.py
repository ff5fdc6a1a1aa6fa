"""Middleware that creates a span for each submit and each attempt."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from opentelemetry import context, propagate, trace
from opentelemetry.context import Context
from opentelemetry.trace import Link, Span, SpanContext, StatusCode, Tracer

from taskmq.admin.masking.output import MaskedCall
from taskmq.call import Call
from taskmq.execution.run_secrets import jobs_of
from taskmq.states import JobState
from taskmq.steps.methods import STEP_TASKS
from taskmq.tasks.middleware import Middleware, Run

from .spans import job_attributes, record_error, start_consumer_span, start_producer_span

__all__ = ["RunTracing", "SubmitTracing"]

MAX_LINKS = 128
"""The SDK's default limit on the links of a span."""


@dataclass
class _WorkflowSpan:
    """The parent of the producer spans of one workflow, while any of them is open."""

    span: Span
    open_spans: int = 0
    jobs: dict[str, SpanContext] = field(default_factory=dict)


class _OpenSpans(threading.local):
    """The spans of this thread's submits that have not finished."""

    def __init__(self) -> None:
        self.by_id: dict[int, list[Span]] = {}
        self.workflows: dict[str, _WorkflowSpan] = {}


class SubmitTracing(Middleware):
    """Creates producer spans, and stores their context in ``Envelope.trace``."""

    scope_headers = ()
    submits_without_blocking = True

    def __init__(self, tracer: Tracer) -> None:
        self._tracer = tracer
        self._open = _OpenSpans()

    def before_submit(self, call: Call[Any]) -> Call[Any]:
        if call.task.name in STEP_TASKS:
            return call
        carrier = dict(call.with_.trace or {})
        parent = context.get_current()
        if not trace.get_current_span(parent).get_span_context().is_valid:
            parent = propagate.extract(carrier, parent)
        if call.workflow is None:
            span = start_producer_span(self._tracer, _attributes(call), parent)
        else:
            span = self._start_in_workflow(call, call.workflow, parent)
        propagate.inject(carrier, trace.set_span_in_context(span, parent))
        self._open.by_id.setdefault(_span_id(carrier), []).append(span)
        return call.options(trace=carrier) if carrier else call

    def _start_in_workflow(self, call: Call[Any], workflow_id: str, parent: Context) -> Span:
        """All jobs of a workflow share one trace, and each links to its dependencies."""
        workflow = self._open.workflows.get(workflow_id)
        if workflow is None:
            attributes = {"taskmq.workflow": workflow_id}
            root = self._tracer.start_span("workflow", parent, attributes=attributes)
            workflow = self._open.workflows[workflow_id] = _WorkflowSpan(root)
        jobs = workflow.jobs
        links = [Link(jobs[each.job]) for each in call.after[:MAX_LINKS] if each.job in jobs]
        parent = trace.set_span_in_context(workflow.span, parent)
        span = start_producer_span(self._tracer, _attributes(call), parent, links)
        workflow.open_spans += 1
        if call.id is not None:
            jobs[call.id] = span.get_span_context()
        return span

    def after_submit(self, call: Call[Any], job_id: str) -> None:
        with self._ending(call) as span:
            span.set_attribute("messaging.message.id", job_id)

    def on_submit_error(self, call: Call[Any], error: BaseException) -> None:
        with self._ending(call) as span:
            runtime = call.task._taskmq_app()._runtime
            job = MaskedCall(runtime, call.task.name, call.args, call.kwargs)
            record_error(span, error, [job])

    @contextmanager
    def _ending(self, call: Call[Any]) -> Iterator[Span]:
        """Find the call's span by its trace context, since other middleware may copy the call."""
        key = _span_id(call.with_.trace or {})
        spans = self._open.by_id.get(key)
        if not spans:
            yield trace.INVALID_SPAN
            return
        span = spans.pop()
        if not spans:
            del self._open.by_id[key]
        yield span
        span.end()
        if call.workflow in self._open.workflows:
            workflow = self._open.workflows[call.workflow]
            workflow.open_spans -= 1
            if not workflow.open_spans:
                self._open.workflows.pop(call.workflow).span.end()


def _span_id(carrier: Mapping[str, str]) -> int:
    """Other middleware, such as Sentry's, adds entries to the carrier. They leave this id alone."""
    return trace.get_current_span(propagate.extract(carrier)).get_span_context().span_id


def _attributes(call: Call[Any]) -> dict[str, Any]:
    task = call.task
    queue = call.with_.queue or task.policy.queue or task._taskmq_app().config.default_queue
    return job_attributes(task.name, queue, call.id)


class RunTracing(Middleware):
    """Creates a consumer span for each attempt. It is the current span while the task runs."""

    ignores_headers = True

    def __init__(self, tracer: Tracer) -> None:
        self._tracer = tracer

    @contextmanager
    def around_run(self, run: Run) -> Iterator[None]:
        if run.context.task in STEP_TASKS:
            yield
            return
        parent = propagate.extract(run.context.trace)
        span = run.data[self] = self._start(run, parent)
        token = context.attach(trace.set_span_in_context(span, parent))
        try:
            yield
        finally:
            context.detach(token)

    def after_run(self, run: Run, state: JobState) -> None:
        if run.context.task in STEP_TASKS and run.error is None:
            return
        span = run.data.pop(self, None)
        if span is None:  # The task's process died, or it failed before this middleware ran.
            span = self._start(run, propagate.extract(run.context.trace))
        span.set_attribute("taskmq.state", state.value)
        if state is JobState.QUEUED and not run.killed:
            journal = run.context.journal
            is_suspended = journal is not None and journal.suspension is not None
            span.add_event("task.suspended" if is_suspended else "task.deferred")
        elif state is JobState.SUCCEEDED:
            span.set_status(StatusCode.OK)
        elif run.error is not None:
            record_error(span, run.error, jobs_of(run.context))
            span.set_attribute("taskmq.will_retry", state in (JobState.RETRYING, JobState.QUEUED))
        span.end()

    def _start(self, run: Run, parent: Context) -> Span:
        job = run.context
        return start_consumer_span(
            self._tracer,
            job_attributes(job.task, job.queue, job.id),
            parent,
            attempt=job.attempt,
            priority=job.envelope.priority,
            worker=job.worker,
        )
