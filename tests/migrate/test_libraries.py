"""Tracing, log context and helpers survive the last step; mere names do not hold it back."""

import pytest
from tests.migrate.tools import migrate

APP = """from celery import Celery

app = Celery(broker="URL", backend="URL")

@app.task
def where():
    return describe()
"""
OBSERVED = """
import celery.signals
import structlog
from celery._state import get_current_task
from django_structlog.celery.steps import DjangoStructLogInitStep
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider

seen = []

@celery.signals.worker_process_init.connect(weak=False)
def start_tracing(*args, **kwargs):
    from opentelemetry.instrumentation.celery import CeleryInstrumentor

    trace.set_tracer_provider(TracerProvider())
    CeleryInstrumentor().instrument()

@celery.signals.import_modules.connect
def loaded(sender, **kwargs):
    seen.append(sender is app)

@celery.signals.task_prerun.connect
def started(**kwargs):
    seen.append(get_current_task().name)

def describe():
    bound = structlog.contextvars.get_contextvars()
    return [*seen, bound["request_id"], str(trace.get_current_span().get_span_context().trace_id)]
"""
CLIENT = """
import json, uuid
from proj import *

start_tracing()
structlog.contextvars.bind_contextvars(request_id="r1", user_id=uuid.uuid4())
with trace.get_tracer("web").start_as_current_span("request") as span:
    print(json.dumps([*where.delay().get(20), str(span.get_span_context().trace_id)]))
"""
ADVISED = """
import taskmq
from taskmq.hooks import WorkerHook

class Observer(taskmq.Middleware, WorkerHook):
    def on_ready(self, worker):
        print("observed the start", flush=True)

    def after_run(self, run, state):
        print(f"observed {run.task.name} {run.result}", flush=True)

app.engine.add_hook(Observer())
describe = lambda: "here"

from celery.signals import task_postrun

@task_postrun.connect(sender=where)
def ended(state, **kwargs):
    print(f"ended with {state}", flush=True)

app.engine.add_middleware(Observer())
"""


def convert(code, url="redis://127.0.0.1:1", **others):
    files = {"proj.py": code.replace("URL", url), **{f"{n}.py": text for n, text in others.items()}}
    return migrate(files, to="native", planned=True).files


def test_a_job_keeps_its_trace_and_log_context(launcher, redis_url):
    code = f"{OBSERVED}{APP}app.steps['worker'].add(DjangoStructLogInitStep)\n"
    files = convert(code, redis_url, settings="DJANGO_STRUCTLOG_CELERY_ENABLED = True\n")
    assert "celery" not in files["proj.py"]
    assert files["settings.py"].endswith("= False\n")
    launcher.write(files["proj.py"])
    worker = launcher.python("-m", "taskmq", "-A", "proj", "worker", "-c", "1")
    *seen, in_job, in_client = launcher.ask(CLIENT)
    assert (seen, in_job) == ([True, "proj.where", "r1"], in_client)
    worker.wait_for("task_succeeded.*request_id.*r1")


def test_the_instrumentor_of_the_entry_point_traces_once(launcher):
    code = """
from importlib.metadata import entry_points
from taskmq.compat import ConvertedApp

instrumentor = entry_points(group="opentelemetry_instrumentor")["taskmq"].load()()
instrumentor.instrument(skip_dep_check=True)
apps = [ConvertedApp(broker="memory://", taskmq_events=each) for each in ("none", "otel")]
count = lambda: [app.config and len(list(app._runtime.middleware)) for app in apps]
before = count()
instrumentor.uninstrument()
print([before, count()])
"""
    assert launcher.ask(code) == [[2, 2], [0, 2]]


@pytest.mark.parametrize("blocker", ["from celery import bootsteps\nbootsteps.Step\n", ""])
def test_the_advice_for_signals_works_before_and_after_the_last_step(launcher, redis_url, blocker):
    text = convert(APP + ADVISED, redis_url, other=blocker)["proj.py"]
    assert ("ConvertedApp" in text) is not bool(blocker)
    launcher.write(text)
    worker = launcher.python("-m", "celery", "-A", "proj", "worker", "-c", "1")
    worker.wait_for("observed the start")
    launcher.ask("import proj; proj.where.delay(); print(1)")
    worker.wait_for("observed proj.where here")
    worker.wait_for("ended with SUCCESS")


@pytest.mark.parametrize(
    ("code", "blocks"),
    [
        (
            'count("celery.timeout", "celery.task.failed", "django_celery_results_taskresult")',
            False,
        ),
        ("from kombu import Connection, Exchange\npublish(Connection(BUS), Exchange('a'))", False),
        ("import billiard\nbilliard.Pool(2)", False),
        ("from kombu.utils.encoding import safe_repr\nsafe_repr(1)", False),
        ('import_module("celery.bootsteps")', True),
        ('LOADER = "celery.loaders.app:AppLoader"', True),
        ("import kombu\nkombu.serialization.register('own')", True),
        ("from kombu import Connection\nConnection(BUS).SimpleQueue('a').qsize()", True),
        ("import celery.apps.worker\nfrom celery.platforms import EX_OK", False),
        ('INSTALLED_APPS = ["celery_haystack"]', True),
        ("from celery.worker.request import Request\ndef f(a: 'Request[int]'): ...", False),
        ("from typing import cast\nfrom celery import Task\ncast(Task, f)", False),
        ("from celery.exceptions import Retry\ndef f(a: Retry): ...", False),
        (
            "from django_structlog.celery import signals\nsignals.pre_task_succeeded.connect(f)",
            True,
        ),
        ("DJANGO_STRUCTLOG_CELERY_ENABLED = True", True),
    ],
)
def test_only_uses_of_celery_hold_the_last_step(code, blocks):
    assert ("ConvertedApp" not in convert(APP, other=f"{code}\n")["proj.py"]) is blocks
