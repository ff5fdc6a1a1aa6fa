"""A live Celery worker's running task, progress and log, on every store."""

import json
import runpy
import sys
import time

import pytest
from tests.launcher import Process
from tests.services.group import wait_until

from celery import Celery
from taskmq import ConfigError
from taskmq.cli.main import main
from taskmq.transport import Reservation
from taskmq.transport.documents import job_logs
from taskmq.worker.store import job_log_pruning

PROJECT = """
import os, time
from celery import Celery
from celery.utils.log import get_task_logger

app = Celery("proj", broker={broker!r}, backend={backend!r}, set_as_current=False)
app.conf.taskmq_job_logs = True
logger = get_task_logger(__name__)

@app.task(name="export", bind=True, shared=False)
def export(self, pin):
    logger.info("try %d with %s", self.request.retries, pin)
    if not self.request.retries:
        raise self.retry(countdown=0)
    print("printed")
    self.update_state(state="EXPORTING", meta=dict(current=3, total=10, used=pin))
    while not os.path.exists("finish"):
        time.sleep(0.02)
    return pin
"""


def hide_pin(task, field, value):
    return {**value, "pin": "***"} if field == "kwargs" else value


@pytest.fixture
def start(tmp_path, stack):
    def started(broker, backend, pool):
        (tmp_path / "proj.py").write_text(PROJECT.format(broker=broker, backend=backend))
        command = [sys.executable, "-m", "celery", "-A", "proj", "worker", "-l", "info", "-c", "1"]
        stack.enter_context(Process([*command, "-P", pool], cwd=tmp_path))
        return stack.enter_context(runpy.run_path(str(tmp_path / "proj.py"))["app"])

    return started


def test_run_now_overrides_the_eta_of_a_celery_message(redis_url, start, tmp_path, capsys):
    app = start(redis_url, redis_url, "solo")
    (tmp_path / "finish").touch()
    result = app.tasks["export"].apply_async(["1234"], countdown=3600)
    stored = app._taskmq_engine().result(result.id)
    wait_until(lambda: stored.state == "QUEUED", "the worker has stored the message", 60)
    assert main(["--transport", redis_url, "reschedule", result.id, "--eta", "1m"]) != 0
    assert "Celery message, which cannot be rescheduled" in capsys.readouterr().err
    run_now = ["--transport", redis_url, "run-now", result.id]
    wait_until(lambda: main(run_now) == 0, "the worker has deferred the message", 60)
    assert result.get(timeout=60) == "1234"


@pytest.mark.parametrize(
    ("broker", "backend", "pool"),
    [
        ("sqlite", "rpc://", "prefork"),
        ("postgres", "rpc://", "solo"),
        ("redis", "redis", "prefork"),
        ("redis", "rpc://", "threads"),
    ],
)
def test_a_running_task_shows_its_worker_progress_and_log(
    request, tmp_path, start, dashboard, broker, backend, pool
):
    url = f"sqlite:///{tmp_path}/jobs.db"
    url = url if broker == "sqlite" else request.getfixturevalue(f"{broker}_url")
    app = start(url, url if backend == "redis" else backend, pool)
    task_id = app.send_task("export", kwargs={"pin": "s3cret"}).id
    client = dashboard(app, redact=hide_pin)

    def job():
        return client.get(f"/api/jobs/{task_id}").json().get("job", {})

    def lines():
        return [
            (each["attempt"], each["text"]) for each in (job().get("log") or {}).get("lines", ())
        ]

    def running():
        workers = client.get("/api/workers").json()["workers"]
        return [(each["id"], each["task"]) for worker in workers for each in worker["jobs"]]

    expected = [(1, "try 0 with ***"), (2, "try 1 with ***"), (2, "printed")]
    wait_until(lambda: len(lines()) == 3 and job()["progress"], "the log and the progress", 20)
    progress = job()["progress"]
    assert (progress["state"], progress["fraction"], lines()) == ("EXPORTING", 0.3, expected)
    assert "s3cret" not in client.get(f"/jobs/{task_id}").text
    wait_until(lambda: running() == [(task_id, "export")], "the running task")
    (tmp_path / "finish").touch()
    wait_until(lambda: job()["state"] == "SUCCEEDED" and not running(), "the end of the task")
    assert lines() == expected


def test_redis_without_lua_keeps_logs_for_a_day(redis_without_lua_url, start, tmp_path):
    app = start(redis_without_lua_url, "rpc://", "threads")
    task_id = app.send_task("export", kwargs={"pin": "s3cret"}).id
    store = app._taskmq_engine().transport
    wait_until(lambda: len(job_logs.load(store, task_id).lines) == 3, "the log", 20)
    for hours, count in ((2, 3), (26, 0)):
        job_log_pruning.prune(store, time.time() + hours * 3600)
        assert len(job_logs.load(store, task_id).lines) == count


def started_task(stack, tmp_path, **settings):
    broker = f"sqlite:///{tmp_path}/jobs.db"
    app = stack.enter_context(Celery(broker=broker, set_as_current=False, **settings))
    task_id = app.send_task("t", ignore_result=True).id
    wanted = Reservation(worker="w", queues={"celery": 1}, limit=1, lease=60)
    app._taskmq_engine().transport.reserve(wanted)
    return app, task_id


def test_a_state_in_the_store_needs_no_app(stack, tmp_path, capsys):
    app, task_id = started_task(stack, tmp_path, backend="rpc://")
    app.backend.store_result(task_id, {"done": 1}, "HALF")
    assert main(["--transport", app.conf.broker_url, "inspect", task_id, "--json"]) == 0
    progress = json.loads(capsys.readouterr().out)["progress"]
    assert (progress["state"], progress["meta"]) == ("HALF", {"done": 1})


def test_a_pickled_state_is_not_decoded(stack, tmp_path, dashboard, redis_url):
    settings = {"result_serializer": "pickle", "accept_content": ["json", "pickle"]}
    app, task_id = started_task(stack, tmp_path, backend=redis_url, **settings)
    app.backend.store_result(task_id, {"done": 1}, "HALF")
    page = dashboard(app).get(f"/jobs/{task_id}").text
    assert "decodes only JSON" in page
    assert "HALF" not in page


def test_the_page_survives_a_broken_result_backend(stack, tmp_path, dashboard):
    (tmp_path / "results").mkdir()
    app, task_id = started_task(stack, tmp_path, backend=f"file://{tmp_path}/results")
    (tmp_path / "results" / f"celery-task-meta-{task_id}").write_text("not JSON")
    assert "the result backend cannot be read" in dashboard(app).get(f"/jobs/{task_id}").text


def test_a_bad_log_setting_is_named(stack):
    app = stack.enter_context(Celery(broker="memory://", set_as_current=False))
    app.conf.taskmq_job_log_bytes = "lots"
    with pytest.raises(ConfigError, match="TASKMQ_JOB_LOG_BYTES must be a size"):
        app._taskmq_engine()
