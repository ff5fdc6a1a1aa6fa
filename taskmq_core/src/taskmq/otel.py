"""`OtelEventSink`: OpenTelemetry traces of an app's jobs. Needs the ``otel`` extra."""

from .observability.otel import OtelEventSink

__all__ = ["OtelEventSink"]
