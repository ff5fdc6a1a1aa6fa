"""Signals together with replacements, retries, expiry, revocation, replays and workflows."""

import io
import json
import sqlite3
from contextlib import closing, redirect_stdout

import pytest

from taskmq import App, Config, Middleware, current_task
from taskmq.cli.main import main
from taskmq.errors import JobFinished
from taskmq.testing import FakeClock, worker_for
from taskmq.workflow import chain

pytestmark = pytest.mark.rotate("config")


STORES = pytest.mark.parametrize(
    "config", ["memory", "sqlite", "redis", "redis_without_lua", "postgres"], indirect=True
)


@pytest.fixture
def config(request, tmp_path):
    store = getattr(request, "param", "memory")
    urls = {"memory": "memory://", "sqlite": f"sqlite:///{tmp_path}/jobs.db"}
    return {"transport": urls.get(store) or request.getfixturevalue(f"{store}_url")}


@pytest.fixture
def waits(app):
    return app.task(name="waits")(lambda *before: [*before, current_task().wait_for("go")])


@pytest.fixture
def subscription(app):
    @app.task
    def subscription(year, answers):
        """Only the odd years wait."""
        if year % 2:
            answers = [*answers, current_task().wait_for("renew")]
        return current_task().replace(subscription.call(year - 1, answers)) if year else answers

    return subscription


@pytest.mark.cell("signals", "replace")
@STORES
@pytest.mark.parametrize("early", [0, 1, 3])
def test_each_signal_reaches_one_continuation(worker, subscription, early):
    job = subscription.delay(6, [])
    for number in range(3):
        if number >= early:
            worker.run_until_idle()
        job.signal("renew", number)
    worker.run_until_idle()
    assert job.get(0) == [0, 1, 2]
    with pytest.raises(JobFinished):
        job.signal("renew")


def test_a_signal_that_races_with_the_replacement_is_not_lost(
    app, worker, subscription, monkeypatch
):
    job, wake = subscription.delay(2, []), app.transport.wake

    def wake_late(job_id, added, **_):
        monkeypatch.undo()
        worker.run_until_idle()  # the continuation is suspended now
        return wake(job_id, added)

    monkeypatch.setattr(app.transport, "wake", wake_late)
    job.signal("renew", "late")
    worker.run_until_idle()
    assert job.get(0) == ["late"]


@pytest.mark.cell("signals", "retries")
def test_a_retry_gets_the_same_signal(worker, retried, effects):
    def task():
        effects.add(current_task().wait_for("go"))
        if len(effects) == 1:
            raise ConnectionError

    job = retried(task)
    job.signal("go", "first")
    job.signal("go", "second")
    worker.run_until_idle()
    assert (effects, job.steps.pending_signals) == (["first", "first"], ["go"])


@pytest.mark.cell("signals", "expiry")
def test_a_signal_does_not_keep_a_job_from_expiring(app, worker, waits):
    job = waits.submit(expires=10)
    job.signal("go")
    app._runtime.clock.advance(11)
    worker.run_until_idle()
    assert job.state == "EXPIRED"
    with pytest.raises(JobFinished, match="EXPIRED"):
        job.signal("go")


@pytest.mark.cell("signals", "revocation")
def test_a_revoked_job_refuses_signals(worker, waits):
    job = waits.delay()
    worker.run_until_idle()
    assert job.revoke()
    with pytest.raises(JobFinished, match="REVOKED"):
        job.signal("go")


@pytest.mark.cell("signals", "replay")
def test_a_replay_keeps_its_signals_unless_it_starts_at_their_wait(app, worker, effects):
    @app.task
    def task():
        effects.add(current_task().wait_for("go"))
        return 1 / (len(effects) // 3)

    job = task.delay()
    job.signal("go", "kept", key="form")
    worker.run_until_idle()
    with pytest.raises(JobFinished, match="FAILED"):
        job.signal("go")
    for from_step in (None, "go"):
        app.dead_letters.replay(job.id, from_step=from_step)
        worker.run_until_idle()
    job.signal("go", "new", key="form")
    worker.run_until_idle()
    assert (job.state, effects) == ("SUCCEEDED", ["kept", "kept", "new"])


@pytest.mark.cell("signals", "canvases")
def test_a_signal_waits_for_its_node_in_a_workflow(app, worker, waits):
    first = app.task(name="first")(lambda: "first")
    job = chain(first.call(), waits.partial()).submit()
    job.signal("go", "early")
    worker.run_until_idle()
    assert job.get(0) == ["first", "early"]


@pytest.mark.cell("signals", "publish hooks")
@pytest.mark.cell("steps", "publish hooks")
def test_middleware_sees_each_child_once_and_no_signal(app, worker, waits, effects):
    class Watch(Middleware):
        def after_submit(self, call, job_id):
            effects.add((call.task.name, job_id))

    app.add_middleware(Watch())
    job = app.task(name="parent")(lambda: current_task().run("child", waits.call())).delay()
    worker.run_until_idle()
    app.result(effects[1][1]).signal("go", 1)
    worker.run_until_idle()
    assert job.get(0) == [1]
    assert [name for name, _ in effects if not name.startswith("taskmq.")] == ["parent", "waits"]
    assert "taskmq.deliver_signal" not in dict(effects)


@pytest.mark.cell("signals", "health")
@pytest.mark.cell("steps", "health")
@pytest.mark.parametrize("config", ["sqlite"], indirect=True)
def test_a_waiting_job_is_no_backlog(app, worker, waits):
    waits.delay()
    worker.run_until_idle()
    with redirect_stdout(io.StringIO()) as output:
        main(["status", "--json", "--transport", app.config.transport])
    (queue,) = json.loads(output.getvalue())["queues"]
    assert [queue[name] for name in ("ready", "running", "scheduled", "suspended")] == [0, 0, 0, 1]


def test_a_signal_reaches_a_job_in_the_outbox_and_a_call_that_is_merged_there(tmp_path):
    config = Config(transport="memory://", outbox=f"sqlite:///{tmp_path}/shop.db")
    with (
        App(config, clock=FakeClock()) as app,
        closing(sqlite3.connect(tmp_path / "shop.db")) as db,
    ):

        @app.task(unique="{{one}}", unique_until="finished")
        def task():
            return [current_task().wait_for("go") for _ in range(2)]

        with db:
            first, merged = (task.call().submit(connection=db) for _ in range(2))
        first.signal("go", 1)
        with worker_for(app) as worker:
            worker.advance(1)
            merged.signal("go", 2)
            worker.run_until_idle()
        assert first.get(0) == merged.get(0) == [1, 2]
