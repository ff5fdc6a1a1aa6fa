"""OpenTelemetry traces of an app's jobs. Needs the ``otel`` extra."""

from __future__ import annotations

from collections.abc import Sequence

from opentelemetry import propagate, trace
from opentelemetry.trace import Tracer

from taskmq.app import App
from taskmq.base.introspection.overrides import loop_safe
from taskmq.events import AttachedSink, Event, JobDropped
from taskmq.hooks import WorkerHook

from .spans import job_attributes
from .tracing_middleware import RunTracing, SubmitTracing

__all__ = ["FlushSpans", "OtelEventSink"]

FLUSH_TIMEOUT_MILLIS = 5000


class OtelEventSink(AttachedSink["App"]):
    """Traces an app's jobs with ``tracer``, or with the global tracer provider.

    >>> app.add_sink(OtelEventSink())

    Events reach a sink in the worker's main process, too late for a task's own spans to get a
    parent. So the sink adds middleware for submits and attempts, and handles only dropped jobs.
    """

    is_fallback = False
    """Whether a sink of this class that is added later replaces this one."""

    def __init__(self, tracer: Tracer | None = None) -> None:
        self.tracer = tracer or trace.get_tracer("taskmq")
        self._middleware = (SubmitTracing(self.tracer), RunTracing(self.tracer))
        self._hook = FlushSpans()

    def attach(self, app: App) -> None:
        for other in tuple(app._runtime.emitter.sinks):
            if isinstance(other, OtelEventSink) and other.is_fallback and other is not self:
                other.remove_from(app)
        for middleware in self._middleware:
            app.add_middleware(middleware)
        app.add_hook(self._hook)

    def detach(self, app: App) -> None:
        for middleware in self._middleware:
            app._runtime.middleware.remove(middleware)
        app._runtime.hooks[:] = [hook for hook in app._runtime.hooks if hook is not self._hook]

    def remove_from(self, app: App) -> None:
        """Undo ``app.add_sink(self)``."""
        if self in app._runtime.emitter.sinks:
            app._runtime.emitter.remove(self)
        self.detach(app)

    @loop_safe  # it ignores submits
    def handle(self, events: Sequence[Event]) -> None:
        for event in events:
            if isinstance(event, JobDropped):
                attributes = job_attributes(event.task, event.queue, event.job_id)
                attributes["taskmq.reason"] = event.reason
                parent = propagate.extract(event.trace)
                self.tracer.start_span(f"drop {event.queue}", parent, attributes=attributes).end()


class FlushSpans(WorkerHook):
    """Exports buffered spans when a child process stops, because it runs no exit handlers."""

    def on_child_stop(self, app: App) -> None:
        flush = getattr(trace.get_tracer_provider(), "force_flush", None)
        if flush is not None:
            flush(FLUSH_TIMEOUT_MILLIS)
