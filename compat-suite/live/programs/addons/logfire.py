"""The spans that Logfire exports, with the batching that it uses by default."""

import logfire
import otlp
import scenario
from opentelemetry.sdk.trace.export import BatchSpanProcessor

from celery.signals import worker_init

app = scenario.celery_app()
scenario.define_tasks(app)


@worker_init.connect
def instrument(**_):
    logfire.configure(
        send_to_logfire=False,
        console=False,
        distributed_tracing=True,
        additional_span_processors=[BatchSpanProcessor(otlp.exporter())],
    )
    logfire.instrument_celery()


def main():
    instrument()
    with logfire.span("request"):
        seen = scenario.run(app)
    logfire.force_flush()
    return {**seen, "spans": otlp.span_tree()}
