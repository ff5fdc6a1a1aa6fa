"""`TaskmqInstrumentor` takes the place of OpenTelemetry's ``CeleryInstrumentor``."""

from __future__ import annotations

import weakref
from typing import ClassVar

from opentelemetry import trace

from taskmq.app import App
from taskmq.compat.all_apps import for_all_apps, forget_setup
from taskmq.observability.otel import OtelEventSink
from taskmq.observability.tracing_middleware import RunTracing

__all__ = ["TaskmqInstrumentor"]


class TaskmqInstrumentor:
    """Traces every converted app of the process that has no `OtelEventSink` of its own.
    ``opentelemetry-instrument`` finds it by an entry point. All instances share their state.

    >>> TaskmqInstrumentor().instrument()
    """

    _tracer: ClassVar[trace.Tracer | None] = None
    _sinks: ClassVar[weakref.WeakKeyDictionary[App, OtelEventSink]] = weakref.WeakKeyDictionary()

    @property
    def is_instrumented_by_opentelemetry(self) -> bool:
        return self._tracer is not None

    @classmethod
    def instrument(
        cls, *, tracer_provider: trace.TracerProvider | None = None, **_: object
    ) -> None:
        """Start to trace. OpenTelemetry's loader passes further options, which are ignored."""
        if cls._tracer is None:
            cls._tracer = trace.get_tracer("taskmq", tracer_provider=tracer_provider)
            for_all_apps(cls._trace)

    @classmethod
    def uninstrument(cls) -> None:
        """Stop tracing."""
        cls._tracer = None
        forget_setup(cls._trace)
        while cls._sinks:
            app, sink = cls._sinks.popitem()
            sink.remove_from(app)

    @classmethod
    def _trace(cls, app: App) -> None:
        if not any(isinstance(each, RunTracing) for each in app._runtime.middleware):
            sink = cls._sinks[app] = OtelEventSink(cls._tracer)
            sink.is_fallback = True
            app.add_sink(sink)
