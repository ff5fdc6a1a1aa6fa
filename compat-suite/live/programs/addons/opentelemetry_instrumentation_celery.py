"""The spans that OpenTelemetry exports when each pool process sets it up."""

import otlp
import scenario
from opentelemetry import trace
from opentelemetry.instrumentation.celery import CeleryInstrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor

from celery.signals import worker_process_init

app = scenario.celery_app()
scenario.define_tasks(app)


@worker_process_init.connect
def instrument(**_):
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(otlp.exporter()))
    trace.set_tracer_provider(provider)
    CeleryInstrumentor().instrument()


def main():
    instrument()
    with trace.get_tracer("live").start_as_current_span("request"):
        seen = scenario.run(app)
    return {**seen, "spans": otlp.span_tree()}
