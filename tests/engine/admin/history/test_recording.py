"""Workers record their outcomes, and the dashboard and `taskmq stats` show them."""

import json
import logging

import pytest
from starlette.testclient import TestClient

from taskmq import App, Config, Retry, current_task
from taskmq.admin.history.documents import KIND
from taskmq.admin.history.report import Window, report_of
from taskmq.cli.main import main
from taskmq.errors import StoreFull
from taskmq.execution.executor import Outcome
from taskmq.testing import FakeClock
from taskmq.transport import Nack, Reservation
from taskmq.web import create_app
from taskmq.worker import Worker
from taskmq.worker.monitoring.history import HistoryRecorder

MARKUP = "<script>alert(1)</script>/x"


def shop(url, clock=None, **settings):
    app = App(Config(transport=url, concurrency=1, **settings), clock=clock)

    @app.task(name="slow", queue="reports")
    def slow(seconds):
        clock.advance(seconds)

    @app.task(name=MARKUP, retry=Retry(max_attempts=2, base=0))
    def broken():
        raise KeyError("a secret")

    @app.task(name="second try", retry=Retry(max_attempts=2, base=0))
    def second_try():
        if current_task().attempt == 1:
            raise OSError

    return app


def by_task(app):
    report = report_of(app.transport, Window.of(86_400, app._runtime.clock.now()))
    return {each.task: each for each in report.tasks}


@pytest.fixture
def worked(tmp_path):
    clock = FakeClock()
    with shop(f"sqlite:///{tmp_path}/jobs.db", clock, timezone="Asia/Tokyo") as app:
        app.call("slow", 2).options(queue="reports").submit()
        app.call("slow", 2).options(queue="reports", expires=1).submit()
        clock.advance(5)
        Worker(app, queues=["reports"]).run_until_idle()
        app.submit_many([app.call(MARKUP), app.call("second try")])
        Worker(app, queues=["default"]).run_until_idle()
        clock.advance(8 * 3600)
        yield app


def test_each_attempt_is_counted_once_by_its_outcome(worked):
    tasks = by_task(worked)
    counts = {
        name: (each.succeeded, each.failed, each.retried, each.cancelled)
        for name, each in tasks.items()
    }
    assert counts == {"slow": (1, 0, 0, 1), MARKUP: (0, 1, 1, 0), "second try": (1, 0, 1, 0)}
    assert (tasks["slow"].p95, tasks["slow"].wait_p50, tasks["slow"].queues) == (2, 5, ["reports"])


def test_the_crash_that_makes_a_dead_letter_counts_as_failed():
    with shop("memory://") as app:
        app.task(name="crash", max_deliveries=2)(lambda: None).delay()
        recorder = HistoryRecorder(app.transport, app._runtime.clock)
        wanted = Reservation(worker="w", queues=("default",), limit=1, lease=60)
        for _ in range(2):
            lost = Nack(*app.transport.reserve(wanted), 0.0, "killed")
            app.transport.settle([lost])
            recorder.on_outcomes([Outcome(lost)])
        recorder.flush()
        assert len(list(app.dead_letters.list())) == 1
        assert (by_task(app)["crash"].lost, by_task(app)["crash"].failed) == (1, 1)


def test_the_pages_show_what_happened_hours_ago(worked):
    with TestClient(create_app(worked), "http://localhost", client=("127.0.0.1", 1)) as client:
        page = client.get("/api/tasks", params={"sort": "failure_share"}).json()
        assert [each["task"] for each in page["tasks"]] == [MARKUP, "second try", "slow"]
        assert {each["error"] for each in page["errors"]} == {
            "builtins.KeyError",
            "builtins.OSError",
        }
        assert client.get("/api/tasks?range=1h").json()["tasks"] == []
        assert client.get("/api/tasks?queue=reports").json()["total"]["attempts"] == 2
        one = client.get(f"/api/tasks/{MARKUP}").json()
        assert sum(each["failed"] for each in one["series"]) == 1
        for path in ("/tasks", f"/tasks/{MARKUP}", "/?range=24h", "/?range=30d"):
            text = client.get(path).text
            assert "&lt;script&gt;" in text
            assert MARKUP not in text
            assert "a secret" not in text
            assert "JST" in text
        assert client.get("/tasks?range=2y").status_code == 400


def test_stats_prints_the_same_figures(tmp_path, capsys):
    url = f"sqlite:///{tmp_path}/jobs.db"
    with shop(url) as app:
        app.submit_many([app.call(MARKUP), app.call("second try")])
        Worker(app).run_until_idle()
    assert main(["stats", "--transport", url, "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["total"]["failure_share"] == 0.75
    assert main(["stats", "--transport", url, "--task", "second try"]) == 0
    text = capsys.readouterr().out
    assert ("50.0%" in text, "OSError" in text, "KeyError" in text) == (True, True, False)


@pytest.mark.parametrize(("history", "jobs"), [(False, 1), (True, 0)])
def test_a_worker_writes_nothing_if_it_is_idle_or_the_history_is_off(history, jobs):
    with shop("memory://", history=history) as app:
        app.submit_many([app.call("second try") for _ in range(jobs)])
        assert Worker(app).run_until_idle().succeeded == jobs
        assert app.transport.documents(KIND) == []


def test_a_store_that_refuses_the_history_costs_one_warning_and_no_job(monkeypatch, caplog):
    def refuse(changes):
        raise StoreFull("out of memory")

    with shop("memory://") as app:
        monkeypatch.setattr(app.transport, "write", refuse)
        app.call("second try").submit()
        assert Worker(app).run_until_idle().succeeded == 1
    warnings = [each for each in caplog.records if "history" in each.message]
    assert [each.levelno for each in warnings] == [logging.WARNING]
