"""The program under test. ``BENCH_SETUP``, ``BENCH_BROKER`` and ``BENCH_BACKEND`` configure it."""

import os
import struct
import time

from celery import Celery, signals

SETUP = os.environ["BENCH_SETUP"]
STAMP = struct.Struct("<d")
STAMPS = "stamps"
"""The file to which each task appends a time."""

if SETUP == "django-db":
    import django
    from django.conf import settings

    database = {"ENGINE": "django.db.backends.postgresql", "CONN_MAX_AGE": None}
    database.update(each.split("=") for each in os.environ["BENCH_DATABASE"].split())
    settings.configure(INSTALLED_APPS=["django_celery_results"], DATABASES={"default": database})
    django.setup()


def instrument(**_):
    from opentelemetry import trace
    from opentelemetry.instrumentation.celery import CeleryInstrumentor
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter, SpanExportResult

    class Discard(SpanExporter):
        def export(self, spans):
            return SpanExportResult.SUCCESS

    provider = TracerProvider()
    provider.add_span_processor(BatchSpanProcessor(Discard()))
    trace.set_tracer_provider(provider)
    CeleryInstrumentor().instrument()


if SETUP == "otel":
    signals.worker_process_init.connect(instrument)

app = Celery("everyday", broker=os.environ["BENCH_BROKER"], backend=os.environ["BENCH_BACKEND"])


def stamp(value):
    with open(STAMPS, "ab") as file:  # noqa: PTH123  # a Path would add to every task's cost
        file.write(STAMP.pack(value))


@app.task(name="price")
def price(order):
    stamp(time.monotonic())
    return {"order": order["number"], "cents": 1250}


@app.task(name="pause")
def pause(sent_at, seconds):
    stamp(time.monotonic() - sent_at)
    time.sleep(seconds)


@app.task(name="increment")
def increment(number):
    return number + 1


@app.task(name="add_up")
def add_up(numbers):
    return sum(numbers)
