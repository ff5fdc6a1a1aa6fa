"""Export OpenTelemetry spans to the collector, and read them back."""

import collector
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest


def exporter():
    return OTLPSpanExporter(f"{collector.URL}/v1/traces")


def details(span):
    attributes = {
        each.key: getattr(each.value, each.value.WhichOneof("value"))
        for each in span.attributes
        if each.key.startswith(("celery.", "messaging."))
    }
    return {**attributes, "status": span.status.code, "events": [each.name for each in span.events]}


def span_tree():
    return collector.span_tree(
        (span.span_id, span.parent_span_id, span.name, details(span))
        for body in collector.bodies("/v1/traces")
        for resource in ExportTraceServiceRequest.FromString(body).resource_spans
        for scope in resource.scope_spans
        for span in scope.spans
    )
