"""OpenTelemetry: the span tree of each canvas."""

import common
from opentelemetry.instrumentation.celery import CeleryInstrumentor
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider

from celery import Celery


class Notes(SpanProcessor):
    def on_end(self, span):
        common.note(span.context.span_id, span.parent and span.parent.span_id, span.name)


provider = TracerProvider()
provider.add_span_processor(Notes())
CeleryInstrumentor().instrument(tracer_provider=provider)
app = Celery(**common.URLS)
run_canvases = common.canvas_runner(app)


def main():
    worker = common.start_worker()
    with provider.get_tracer("live").start_as_current_span("request"):
        run_canvases()
    common.stop(worker)
    return common.span_paths()
