"""Steps with ``task_always_eager``, ``apply()`` and direct calls."""

import datetime
import json

import pytest
from tests.shim.steps import steps_project

from taskmq import SignalTimeout, TaskmqError, current_task
from taskmq.errors import JobFinished, StepError


@pytest.fixture(params=[False, True], ids=["plain", "restarting"])
def app(request, tmp_path, monkeypatch):
    monkeypatch.setenv("STEPS_FOLDER", str(tmp_path))
    settings = {"task_always_eager": True, "taskmq_restart_after_steps": request.param}
    with steps_project.make_app({"broker_url": "memory://", **settings}) as made:
        yield made


@pytest.fixture
def notes(tmp_path):
    return lambda: [json.loads(line) for line in (tmp_path / "notes").read_text().splitlines()]


@pytest.mark.parametrize(
    ("name", "expected"), [("fulfil", 8), ("fulfil_async", 16), ("native_fulfil", 108)]
)
def test_a_signal_continues_a_waiting_task(app, notes, name, expected):
    result = app.tasks[name].delay(7)
    assert (result.state, result.ready()) == ("PENDING", False)
    with pytest.raises(StepError, match="waits for a signal"):
        result.get()
    result.signal("approval", 1)
    assert result.get() == expected
    assert notes() == [["charged", "7"]]
    with pytest.raises(JobFinished):
        result.signal("approval", 2)


@pytest.mark.cell("steps", "eager mode")
def test_retries_keep_the_steps_and_calls_do_not_share_them(app, notes):
    for _ in range(2):
        assert app.tasks["flaky"].apply((7,), task_id="same").get() == [3, "twice"]
    assert notes() == [["charged", "7"]] * 2


def test_children_are_applied(app):
    assert app.tasks["parent"].delay().get() == [2, 4, [6, 8], 8, "no stock", "no stock"]


def test_sleeps_and_timeouts_are_skipped_and_the_setting_restarts(app):
    runs = []

    @app.task(shared=False)
    def remind():
        ctx = current_task()
        runs.append(ctx.id)
        day = ctx.step("day", lambda: datetime.date(2030, 1, 1))
        ctx.sleep("rest", "30d")
        with pytest.raises(SignalTimeout):
            ctx.wait_for("answer", timeout="1h")
        return day

    result = remind.delay()
    assert result.get() == datetime.date(2030, 1, 1)
    assert runs == [result.id] * (4 if app.conf.taskmq_restart_after_steps else 3)


def test_a_direct_call_uses_the_steps_of_its_caller(app, notes):
    @app.task(shared=False)
    def outer():
        return app.tasks["fulfil"](7)

    result = outer.delay()
    result.signal("approval", 1)
    assert (result.get(), notes()) == (8, [["charged", "7"]])
    with pytest.raises(TaskmqError, match="inside a task only"):
        app.tasks["brief"](7)


def test_too_many_steps_is_an_ordinary_failure(app, monkeypatch):
    monkeypatch.setattr("taskmq.steps.journal.MAX_STEPS", 1)
    result = app.tasks["brief"].delay(0)
    assert result.state == "FAILURE"
    assert "over the limit" in str(result.result)


def test_a_step_returns_an_eager_result_in_every_run(app):
    @app.task
    def task():
        result = current_task().step("send", app.tasks["total"].delay, [1, 2])
        current_task().sleep("pause", 60)
        return result.result

    assert task.delay().get() == 3
