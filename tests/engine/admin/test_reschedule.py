"""`Result.reschedule` and `position` above the port. The conformance suite has the rest."""

import sqlite3
from contextlib import closing
from datetime import datetime, timedelta, timezone

import pytest

from taskmq import App, Config, JobState
from taskmq.admin.history.report import Window, report_of
from taskmq.cli.main import main
from taskmq.errors import ConfigError
from taskmq.plugins import open_transport
from taskmq.testing import FakeClock, worker_for
from taskmq.testing.conformance import Status, cases, run
from taskmq.testing.wrapper import TransportWrapper
from taskmq.transport.repeated_calls import is_same_call
from taskmq.worker import Worker
from taskmq.workflow import Workflow


def echo(value=None):
    return value


def make_app(url="memory://", **settings):
    app = App(Config(transport=url, **settings), clock=FakeClock())
    app.task(name="echo")(echo)
    return app


def test_it_takes_what_eta_takes():
    with make_app() as app:
        job, now = app.call("echo").submit(), app._runtime.clock.now()
        moment = datetime.fromtimestamp(now + 7, timezone.utc)
        for eta, delay in ((5, 5), ("2m", 120), (timedelta(hours=1), 3600), (moment, 7), (-5, 0)):
            assert job.reschedule(eta) is True
            assert job.record.visible_at == now + delay
        for bad in (None, True, "soon", float("nan"), float("inf"), moment.replace(tzinfo=None)):
            with pytest.raises(ConfigError, match="eta"):
                job.reschedule(bad)
        assert job.position() == 0
        assert app.result("nobody").reschedule(1) is False


@pytest.mark.parametrize("store", ["redis", "redis_without_lua", "postgres", "rabbitmq"])
def test_a_sleeping_worker_wakes_for_an_earlier_time(request, run_worker, tmp_path, store):
    url = request.getfixturevalue(f"{store}_url")
    url += f"?state=sqlite:///{tmp_path}/jobs.db" if store == "rabbitmq" else ""
    with App(Config(transport=url)) as app:
        task = app.task(echo)
        later, sooner = task.delay(1), task.submit(2, eta="1d")
        assert later.reschedule("1d")
        worker = run_worker(app)
        assert sooner.reschedule(0.1)
        assert sooner.get(30) == 2
        assert later.state is JobState.QUEUED
        assert later.reschedule(0)
        assert later.get(30) == 1
        worker.end()


def test_the_wait_counts_from_the_new_time():
    with make_app() as app:
        job = app.task(name="work")(lambda: app._runtime.clock.advance(1)).delay()
        job.reschedule("10m")
        app._runtime.clock.advance(610)
        Worker(app).run_until_idle()
        (row,) = report_of(app.transport, Window.of(3600, app._runtime.clock.now())).tasks
        assert 5 < row.wait_p95 < 20


def test_it_replaces_a_delay_that_counts_from_the_dependencies():
    with make_app(times_from_ready=True) as app, worker_for(app) as worker:
        flow, start = Workflow("two"), app._runtime.clock.now()
        flow.add(app.call("echo", flow.add(app.call("echo", 1))).options(eta="1d"))
        flow.submit()
        (job,) = app.jobs(state="waiting")
        assert job.reschedule(0)
        worker.run_until_idle()
        assert job.record.finished_at == start


def test_a_moved_job_keeps_its_unique_key():
    with make_app() as app:
        task = app.task(name="once", unique="{{k}}")(echo)
        job = task.delay()
        assert job.reschedule("1h")
        assert task.submit(eta="2h").id == job.id
        assert job.record.visible_at == app._runtime.clock.now() + 3600


@pytest.mark.parametrize("eta", [None, 60])
def test_a_repeated_relay_still_recognizes_the_job(eta):
    with make_app() as app:
        sealed = app._runtime.seal(app.call("echo").options(eta=eta), app._runtime.clock.now())
        job = app.result(app.transport.enqueue([sealed])[0].job_id)
        assert (job.reschedule(5), job.reschedule(9), job.revoke()) == (True, True, True)
        assert is_same_call(job.record, sealed.envelope)


def test_a_job_in_the_outbox_is_relayed_in_its_turn(tmp_path):
    path = tmp_path / "site.db"
    with (
        make_app(f"sqlite:///{tmp_path}/jobs.db", outbox=f"sqlite:///{path}") as app,
        closing(sqlite3.connect(path)) as connection,
    ):
        with connection:
            first, second = (app.call("echo").submit(connection=connection) for _ in range(2))
        assert first.position() is None
        assert second.reschedule(60)
        assert (first.position(), second.record.visible_at) == (0, app._runtime.clock.now() + 60)


def test_the_new_time_survives_a_move_to_another_store(tmp_path, redis_url):
    source = f"sqlite:///{tmp_path}/jobs.db"
    with App(Config(transport=source)) as app:
        job = app.call("echo").options(eta="1d").submit()
        job.reschedule("1h")
        due_at = job.record.visible_at
    assert main(["move", source, redis_url]) == 0
    with App(Config(transport=redis_url)) as app:
        assert app.result(job.id).record.visible_at == due_at


@pytest.mark.parametrize("store", ["memory", "sqlite", "redis", "postgres"])
def test_counting_stops_at_the_bound(request, tmp_path, monkeypatch, store):
    monkeypatch.setattr(f"taskmq.transports.{store}.queue_order.MAX_POSITION", 2)
    local = {"memory": "memory://", "sqlite": f"sqlite:///{tmp_path}/jobs.db"}
    with make_app(local.get(store) or request.getfixturevalue(f"{store}_url")) as app:
        assert [app.call("echo").submit().position() for _ in range(4)] == [0, 1, 2, 2]


def test_a_transport_without_the_operations_refuses_them_and_still_conforms():
    class Older(TransportWrapper):
        reschedule = queue_position = None

    def open_store(name, clock):
        return Older(open_transport("memory://", clock=clock))

    with App(transport=open_store("", FakeClock())) as app:
        job = app.call("echo").submit()
        with pytest.raises(ConfigError, match="Older cannot reschedule"):
            job.reschedule(5)
        with pytest.raises(ConfigError, match="Older cannot tell a job's position"):
            job.position()
    optional = [case for case in cases() if case.facet in ("reschedule", "position")]
    assert {each.status for each in run(open_store, only=optional).outcomes} == {Status.SKIPPED}
