"""The span trees of retries, workflows, child processes and Celery apps."""

import json
import sys

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode
from tests.launcher import run_command

from taskmq import App, Config, Middleware, Retry, current_task
from taskmq.otel import OtelEventSink
from taskmq.worker import Worker
from taskmq.workflow import Workflow

EXPORT = """
import os
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter

provider = TracerProvider()
exporter = ConsoleSpanExporter(out=open("spans", "a"), formatter=lambda s: s.to_json(None) + "\\n")
provider.add_span_processor(BatchSpanProcessor(exporter))
trace.set_tracer_provider(provider)
"""
PROCESSES = """
from taskmq import App, Config, current_task
from taskmq.worker import Worker
app = App(Config(transport="sqlite:///q.db", pool="processes", concurrency=1, events="otel"))

@app.task(name="crash")
def crash():
    if not current_task().reclaims:
        os.kill(os.getpid(), 9)
    trace.get_tracer("app").start_span("query").end()

if __name__ == "__main__":
    crash.delay()
    Worker(app).run_until_idle(timeout=60)
"""
CELERY = """
import sys
from celery import Celery, chord
from celery.contrib.testing.worker import start_worker
from taskmq.otel import OtelEventSink

app = Celery(broker="memory://", backend="cache+memory://")
app.engine.add_sink(OtelEventSink())
if sys.argv[1] == "instrumented":
    from opentelemetry.instrumentation.celery import CeleryInstrumentor
    CeleryInstrumentor().instrument()

@app.task(bind=True, name="flaky")
def flaky(self):
    if not self.request.retries:
        raise self.retry(countdown=0)

@app.task(name="step")
def step(*results): pass

with start_worker(app, perform_ping_check=False):
    with trace.get_tracer("app").start_as_current_span("request"):
        results = [flaky.delay(), chord([step.s(), step.s()])(step.s())]
    for result in results:
        result.get(timeout=60, interval=0.02)
"""
PREFORK = """
import sys
from celery import Celery, signals
from taskmq.otel import OtelEventSink

app = Celery(broker=sys.argv[1])
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True)
app.engine.add_sink(OtelEventSink())
worker_pid = os.getpid()

@app.task(bind=True, name="crash")
def crash(self):
    if not self.request.retries:
        if not self.request.delivery_info["redelivered"]:
            os.kill(os.getpid(), 9)
        raise self.retry(countdown=0)
    os.kill(worker_pid, 15)

crash.delay()
app.worker_main(["worker", "-c1", "--without-mingle"])
"""


@pytest.fixture
def exporter():
    return InMemorySpanExporter()


@pytest.fixture
def tracer(exporter):
    provider = TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    return provider.get_tracer("test")


def paths(spans):
    """Each span with its ancestors, from ``(id, parent id, name)``."""
    known = {own: (parent, name) for own, parent, name in spans}

    def path(own):
        parent, name = known[own]
        return name if parent is None else f"{path(parent)} > {name}"

    return sorted(map(path, known))


def tree(exporter):
    spans = exporter.get_finished_spans()
    return paths((s.context.span_id, s.parent and s.parent.span_id, s.name) for s in spans)


def tree_of_program(folder, program, *arguments):
    (folder / "proj.py").write_text(EXPORT + program)
    run_command([sys.executable, "proj.py", *arguments], cwd=folder, check=True, preload="taskmq")
    spans = map(json.loads, (folder / "spans").read_text().splitlines())
    return paths((s["context"]["span_id"], s["parent_id"], s["name"]) for s in spans)


def test_a_suspension_is_no_error_and_its_built_in_jobs_have_no_spans(tracer, exporter):
    app = App(Config(transport="memory://", pool="solo"))
    app.add_sink(OtelEventSink(tracer))
    child = app.task(name="child")(lambda: None)
    app.task(name="parent")(lambda: current_task().run("child", child.call())).delay()
    Worker(app).run_until_idle()
    parent = "send default > task parent"
    sent = f"{parent} > send default"
    assert tree(exporter) == ["send default", parent, parent, sent, f"{sent} > task child"]
    first = next(span for span in exporter.get_finished_spans() if span.name == "task parent")
    assert [event.name for event in first.events] == ["task.suspended"]
    assert first.status.status_code is StatusCode.UNSET


@pytest.mark.parametrize("pool", ["solo", "threads", "asyncio"])
def test_the_attempts_of_a_retry_are_children_of_the_send(pool, tracer, exporter):
    app = App(Config(transport="memory://", pool=pool))
    app.add_sink(OtelEventSink(tracer))

    def body():
        if current_task().attempt == 1:
            raise OSError("again")
        tracer.start_span("query").end()

    async def coroutine():
        body()

    declare = app.task(name="flaky", retry=Retry(max_attempts=2, base=0))
    with tracer.start_as_current_span("request"):
        job = declare(coroutine if pool == "asyncio" else body).delay()
    Worker(app).run_until_idle(timeout=30)
    assert tree(exporter) == [
        "request",
        "request > send default",
        "request > send default > task flaky",
        "request > send default > task flaky",
        "request > send default > task flaky > query",
    ]
    send, _, first, _, second = exporter.get_finished_spans()
    assert (send.kind, first.kind) == (SpanKind.PRODUCER, SpanKind.CONSUMER)
    assert {span.attributes["messaging.message.id"] for span in (send, first, second)} == {job.id}
    assert (first.status.status_code, second.status.status_code) == (
        StatusCode.ERROR,
        StatusCode.OK,
    )
    assert (first.attributes["error.type"], first.attributes["taskmq.will_retry"]) == (
        "OSError",
        True,
    )
    assert second.attributes["taskmq.attempt"] == 2


def test_a_fan_in_is_one_trace_with_links_to_its_dependencies(tracer, exporter):
    app = App(Config(transport="memory://"))
    app.add_sink(OtelEventSink(tracer))
    part = app.task(name="part")(lambda number: number)
    total = app.task(name="total", queue="sums")(lambda numbers: sum(numbers))
    flow = Workflow()
    flow.add(total, [flow.add(part, 1), flow.add(part, 2)])
    flow.submit()
    Worker(app).run_until_idle(timeout=30)
    assert tree(exporter) == [
        "workflow",
        *["workflow > send default"] * 2,
        *["workflow > send default > task part"] * 2,
        "workflow > send sums",
        "workflow > send sums > task total",
    ]
    spans = exporter.get_finished_spans()
    (join,) = [span for span in spans if span.name == "send sums"]
    parts = {span.context.span_id for span in spans if span.name == "send default"}
    assert {link.context.span_id for link in join.links} == parts


def test_replacing_the_events_setting_removes_the_tracing():
    app = App(Config(transport="memory://", events="otel"))
    assert app._runtime.middleware.wraps_runs
    app._runtime.write_events("none")
    assert (
        app._runtime.middleware.wraps_runs,
        app._runtime.middleware.wraps_submits,
        app._runtime.hooks,
    ) == (
        False,
        False,
        [],
    )


def test_child_processes_export_their_spans_and_a_killed_one_gets_a_span(tmp_path):
    assert tree_of_program(tmp_path, PROCESSES) == [
        "send default",
        "send default > task crash",
        "send default > task crash",
        "send default > task crash > query",
    ]


@pytest.mark.parametrize(("mode", "run"), [("alone", "task "), ("instrumented", "run/")])
def test_a_celery_app_has_one_span_for_each_run(mode, run, tmp_path):
    found = tree_of_program(tmp_path, CELERY, mode)
    assert all(path.startswith("request") for path in found), found
    names = [path.rpartition(" > ")[2] for path in found]
    runs = sorted(name for name in names if name.startswith(("task ", "run/")))
    assert runs == [f"{run}flaky"] * 2 + [f"{run}step"] * 3
    assert ("send celery" in names) == (mode == "alone")


def test_a_celery_trace_crosses_a_killed_child_and_a_retry(tmp_path, redis_url):
    assert tree_of_program(tmp_path, PREFORK, redis_url) == [
        "send celery",
        "send celery > task crash",
        "send celery > task crash",
        "send celery > task crash > send celery",
        "send celery > task crash > send celery > task crash",
    ]


def test_send_spans_end_although_other_middleware_adds_to_the_trace(tracer, exporter):
    class OtherTracer(Middleware):
        def before_submit(self, call):
            return call.options(trace={**call.with_.trace, "sentry-trace": "1", "baggage": "a=b"})

    app = App(Config(transport="memory://"))
    app.add_sink(OtelEventSink(tracer))
    app.add_middleware(OtherTracer())
    task, flow = app.task(name="t")(lambda: None), Workflow()
    jobs = task.submit_many([(), ()])
    flow.add(task)
    flow.submit()
    assert tree(exporter) == ["send default", "send default", "workflow", "workflow > send default"]
    sent = {span.attributes["messaging.message.id"] for span in exporter.get_finished_spans()[:2]}
    assert sent == {job.id for job in jobs}
