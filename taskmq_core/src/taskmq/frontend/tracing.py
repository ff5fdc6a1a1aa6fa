"""Spans of jobs, with their secrets masked. They need OpenTelemetry."""

from taskmq.admin.masking.output import MaskedCall, MaskedEnvelope, MaskedJob
from taskmq.observability.otel import FlushSpans
from taskmq.observability.spans import (
    job_attributes,
    record_error,
    start_consumer_span,
    start_producer_span,
)
from taskmq.observability.tracing_middleware import SubmitTracing
