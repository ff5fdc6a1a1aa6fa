"""Prometheus metrics equal the true counts."""

import asyncio
import socket
import sys
from contextlib import contextmanager

import httpx
import pytest
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.parser import text_string_to_metric_families
from starlette.applications import Starlette
from starlette.routing import Mount
from tests.launcher import Process, run_command
from tests.waiting import wait_for

from taskmq import App, Config, ConfigError
from taskmq.observability.labels import MAX_QUEUES
from taskmq.observability.prometheus import StoreCollector, WorkerMetrics, store_metrics_app
from taskmq.schedule import every
from taskmq.scheduler.manage import Schedules
from taskmq.transport import Reservation
from taskmq.worker import Worker

BODIES = """
import os, pathlib

def first_time(name):
    mark = pathlib.Path(name)
    is_new = not mark.exists()
    mark.touch()
    return is_new

@app.task
def fine(): pass

@app.task
def broken(): raise ValueError("no")

@app.task
def crash():
    if first_time("crashed"):
        os.kill(os.getpid(), 9)

def send():
    for task in (fine, fine, fine, broken, flaky, crash):
        task.delay()
"""
NATIVE = """
from taskmq import App, Config, Retry
app = App(Config(transport={url!r}))

@app.task(retry=Retry(max_attempts=3, base=0.01))
def flaky():
    if first_time("failed"):
        raise OSError("again")
"""
CELERY = """
from celery import Celery
app = Celery(broker={url!r})
app.conf.update(taskmq_metrics={port}, task_acks_late=True, task_reject_on_worker_lost=True)

@app.task(bind=True)
def flaky(self):
    if first_time("failed"):
        raise self.retry(countdown=0)
"""
TRUE_COUNTS = {
    ("proj.fine", "succeeded"): 3,
    ("proj.broken", "failed"): 1,
    ("proj.flaky", "retried"): 1,
    ("proj.flaky", "succeeded"): 1,
    ("proj.crash", "lost"): 1,
    ("proj.crash", "succeeded"): 1,
}


def values(text, name, *labels):
    """The non-zero samples of a metric, by these labels."""
    return {
        tuple(sample.labels[label] for label in labels): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
        if sample.name == name and sample.value
    }


def scraped(collector):
    registry = CollectorRegistry()
    registry.register(collector)
    return generate_latest(registry).decode()


@contextmanager
def running(folder, *command):
    with Process([sys.executable, "-m", *command], cwd=folder) as process:
        yield process
        process.stop()


class Clock:
    seconds = 1_800_000_000.0

    def now(self):
        return self.seconds

    monotonic = now


@pytest.mark.parametrize(
    ("kind", "store"),
    [("native", "sqlite"), ("celery", "redis"), ("celery", "rabbitmq"), ("native", "postgres")],
)
def test_counters_include_a_retry_and_a_killed_child(kind, store, tmp_path, request):
    url = (
        f"sqlite:///{tmp_path}/q.db"
        if store == "sqlite"
        else request.getfixturevalue(f"{store}_url")
    )
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    program = NATIVE if kind == "native" else CELERY
    (tmp_path / "proj.py").write_text(program.format(url=url, port=port) + BODIES)
    run_command(
        [sys.executable, "-c", "import proj; proj.send()"],
        cwd=tmp_path,
        check=True,
        preload="taskmq",
    )
    command = ["celery", "-A", "proj", "worker", "-c2", "--without-mingle"]
    if kind == "native":
        command = ["taskmq", "worker", "--app=proj:app", "-Pprocesses", "-c2", f"--metrics={port}"]

    def finished():
        assert worker.poll() is None
        try:
            text = client.get(f"http://127.0.0.1:{port}/metrics").text
        except httpx.NetworkError:  # refused, or reset by the port check at start-up
            return None
        return (
            text
            if sum(values(text, "taskmq_jobs_total", "task", "outcome").values()) >= 8
            else None
        )

    with httpx.Client(trust_env=False) as client, running(tmp_path, *command) as worker:
        text = wait_for(finished)
    assert values(text, "taskmq_jobs_total", "task", "outcome") == TRUE_COUNTS
    runs = values(text, "taskmq_job_run_seconds_count", "task")
    assert (runs[("proj.fine",)], runs[("proj.flaky",)]) == (3, 2)
    assert values(text, "taskmq_job_wait_seconds_count", "task")[("proj.fine",)] == 3
    assert values(text, "taskmq_store_up") == {(): 1}


@pytest.mark.parametrize("pool", ["solo", "threads", "asyncio"])
def test_times_drops_and_unknown_task_names_are_recorded(pool):
    clock, metrics = Clock(), WorkerMetrics()
    app = App(Config(transport="memory://", pool=pool), clock=clock)

    @app.task(name="slow")
    def slow():
        clock.seconds += 2

    slow.delay()
    slow.call().options(expires=1).submit()
    for number in range(3):
        app.call(f"generated.{number}").submit()
    clock.seconds += 20
    Worker(app, hook=metrics).run_until_idle(timeout=30)
    text = scraped(metrics)
    assert values(text, "taskmq_job_run_seconds_sum", "task") == {("slow",): 2}
    assert values(text, "taskmq_job_wait_seconds_sum", "task") == {("slow",): 20}
    assert min(float(le) for (le,) in values(text, "taskmq_job_wait_seconds_bucket", "le")) == 30
    assert values(text, "taskmq_jobs_dropped_total", "task", "reason") == {("slow", "expired"): 1}
    assert values(text, "taskmq_jobs_total", "task", "outcome") == {
        ("slow", "succeeded"): 1,
        ("_other", "deferred"): 3,
    }


def test_a_refused_settlement_counts_as_a_lease_loss_and_not_a_success():
    clock, metrics = Clock(), WorkerMetrics()
    app = App(Config(transport="memory://", pool="solo"), clock=clock)

    @app.task
    def overtaken():
        clock.seconds += 61
        app.transport.reserve(Reservation(queues={"default": 1}, worker="b", lease=60, limit=1))

    overtaken.delay()
    Worker(app, hook=metrics).run_until_idle(timeout=30)
    assert values(scraped(metrics), "taskmq_lease_losses_total") == {(): 1}
    assert values(scraped(metrics), "taskmq_jobs_total") == {}


def test_the_asgi_app_serves_depth_age_and_scheduler_lag():
    clock = Clock()
    app = App(Config(transport="memory://"), clock=clock)
    task = app.task(name="report")(lambda: None)
    task.delay()
    Schedules(app).add(every("report", seconds=60))
    clock.seconds += 100

    async def get():
        site = Starlette(routes=[Mount("/", store_metrics_app(app))])
        async with httpx.AsyncClient(transport=httpx.ASGITransport(site)) as client:
            return (await client.get("http://localhost/metrics")).text

    text = asyncio.run(get())
    assert values(text, "taskmq_queue_jobs", "queue", "state") == {("default", "ready"): 1}
    assert values(text, "taskmq_queue_oldest_job_age_seconds") == {(): 100}
    assert values(text, "taskmq_scheduler_lag_seconds") == {(): 40}


def test_queues_beyond_the_limit_share_one_label():
    app = App(Config(transport="memory://"))
    for number in range(MAX_QUEUES + 4):
        app.call("any").options(queue=f"q{number}").submit()
    depths = values(scraped(StoreCollector(app)), "taskmq_queue_jobs", "queue")
    assert (len(depths), depths[("_other",)]) == (MAX_QUEUES, 5)


def test_an_unreadable_store_is_reported_as_down():
    app = App(Config(transport="memory://"))
    app._runtime.deny_transport("down")
    assert scraped(StoreCollector(app)).endswith("taskmq_store_up 0.0\n")


def test_a_bad_or_busy_address_is_refused():
    with pytest.raises(ConfigError, match=r"metrics must be \[HOST:\]PORT"):
        Config(metrics="localhost")
    with socket.create_server(("127.0.0.1", 0)) as busy:
        worker = Worker(App(Config(transport="memory://", metrics=busy.getsockname()[1])))
        with pytest.raises(ConfigError, match="its own port"):
            worker.run_until_idle()


def test_nothing_is_imported_while_both_features_are_off():
    program = (
        "import sys, taskmq, taskmq.worker\n"
        "app = taskmq.App(taskmq.Config(transport='memory://'))\n"
        "app.task(name='t')(lambda: 1).delay()\n"
        "taskmq.worker.Worker(app).run_until_idle()\n"
        "print([m for m in sys.modules for w in ('observab', 'prometheus', 'telemetry') if w in m])"
    )
    assert run_command([sys.executable, "-c", program], check=True).stdout == "[]\n"
