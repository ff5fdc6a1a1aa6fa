"""Native debounced jobs together with other features."""

import sqlite3
from contextlib import closing

import pytest

from taskmq import App, Config, ConfigError, JobState, Middleware, Retry, current_task
from taskmq.admin.diagnosis import diagnose
from taskmq.admin.jobs import situation_of
from taskmq.schedule import every
from taskmq.scheduler import Schedules
from taskmq.tasks.batching import batch
from taskmq.testing import FakeClock, worker_for


@pytest.fixture
def app():
    with App(Config(transport="memory://"), clock=FakeClock()) as app:
        yield app


def define(app, body=lambda version: version, **options):
    return app.task(name="reindex", unique="{{one}}", debounce=10, **options)(body)


def run(app, seconds):
    with worker_for(app) as worker:
        worker.advance(seconds)


@pytest.mark.cell("debounce", "transactions")
def test_calls_in_the_outbox_share_the_result_of_the_last_committed_one(tmp_path):
    app = App(
        Config(transport="memory://", outbox=f"sqlite:///{tmp_path}/shop.db", result_ttl=60),
        clock=FakeClock(),
    )
    with app, closing(sqlite3.connect(tmp_path / "shop.db")) as connection:
        reindex = define(app)
        with connection:
            jobs = [reindex.submit(version, connection=connection) for version in (1, 2)]
        reindex.submit(3, connection=connection)
        connection.rollback()
        app.outbox.flush()
        run(app, 10)
        assert [job.get(0) for job in jobs] == [2, 2]


@pytest.mark.cell("debounce", "retries")
def test_a_retry_keeps_its_arguments_and_its_own_delay(app):
    def fail_once(version):
        if version == 1 and current_task().attempt == 1:
            raise current_task().retry(delay=1)
        return version

    reindex = define(app, fail_once, retry=Retry(max_attempts=2))
    first = reindex.delay(1)
    run(app, 10)
    second = reindex.delay(2)
    run(app, 1)
    assert (first.get(0), second.ready()) == (1, False)
    run(app, 9)
    assert second.get(0) == 2


@pytest.mark.cell("debounce", "expiry")
def test_an_expiry_within_the_delay_is_refused_and_replaces_nothing(app):
    reindex = define(app, expires=15)
    job = reindex.delay(1)
    run(app, 9)
    reindex.delay(2)
    with pytest.raises(ConfigError, match="expires in 10 s, but debounce delays it by 10 s"):
        reindex.call(3).options(expires=10).submit()
    run(app, 10)
    assert job.get(0) == 2


@pytest.mark.cell("debounce", "revocation")
def test_a_revocation_drops_the_burst_and_a_later_call_runs(app):
    reindex = define(app)
    first, second = reindex.delay(1), reindex.delay(2)
    assert second.revoke()
    third = reindex.delay(3)
    run(app, 10)
    assert (first.state, third.get(0)) == (JobState.REVOKED, 3)


@pytest.mark.cell("debounce", "replace")
def test_a_replacement_runs_at_once_and_leaves_the_waiting_job_alone(app):
    later = []

    def replace_once(version):
        if version != 1:
            return version
        later.append(reindex.delay(3))
        return current_task().replace(reindex.call(2))

    reindex = define(app, replace_once)
    first = reindex.delay(1)
    run(app, 10)
    assert first.get(0) == 2
    run(app, 10)
    assert later[0].get(0) == 3


@pytest.mark.cell("debounce", "replay")
def test_a_job_with_steps_resumes_and_is_replayed_with_its_own_arguments(app):
    broken = [True]

    def with_steps(version):
        current_task().sleep("pause", 60)
        if broken:
            raise ValueError("broken")
        return version

    reindex = define(app, with_steps)
    first = reindex.delay(1)
    run(app, 10)
    second = reindex.delay(2)
    run(app, 60)
    assert first.state is JobState.FAILED
    broken.clear()
    app.dead_letters.replay(first.id)
    run(app, 10)
    assert (first.get(0), second.get(0)) == (1, 2)


@pytest.mark.cell("debounce", "publish hooks")
def test_the_job_has_the_headers_that_a_hook_gave_the_last_call(app):
    class Stamping(Middleware):
        scope_headers = ()

        def before_submit(self, call):
            return call.options(headers={"request": call.args[0]})

    app.add_middleware(Stamping())
    reindex = define(app, lambda version: current_task().headers["request"])
    job, _ = reindex.delay(1), reindex.delay(2)
    run(app, 10)
    assert job.get(0) == 2


@pytest.mark.cell("debounce", "eager mode")
def test_eager_mode_runs_each_call_without_the_delay():
    reindex = define(App(Config(eager=True)))
    assert [reindex.delay(version).get(0) for version in (1, 2)] == [1, 2]


@pytest.mark.cell("debounce", "health")
def test_a_debounced_job_is_reported_as_delayed_and_not_as_a_backlog(app):
    reindex = define(app)
    for version in range(20):
        job = reindex.delay(version)
        run(app, 6)
    (stats,) = app.transport.stats()
    situation = situation_of(app.transport, job.record, app._runtime.clock.now())
    assert (stats.ready, stats.delayed) == (0, 1)
    assert "for another 4" in diagnose(job.record, situation)[0].text


def test_a_batch_gets_the_last_item_of_each_key(app):
    calls = []

    @app.task(name="index", unique="{item[0]}", debounce=10)
    @batch(10)
    def index(items):
        calls.append(items)

    for item in ("a1", "b1", "a2"):
        index.delay(item)
    run(app, 10)
    assert calls == [["a2", "b1"]]


class Observer(Middleware):
    def before_submit(self, call):
        return call


@pytest.mark.parametrize("middleware", [[], [Observer()]], ids=["template", "middleware"])
@pytest.mark.parametrize(("longest", "delay"), [(None, 0), (900, 600)])
def test_a_frequent_schedule_cannot_delay_its_job_for_ever(middleware, longest, delay):
    clock = FakeClock()
    app = App(Config(transport="memory://"), clock=clock, middleware=middleware)
    app.task(name="t", unique="{{all}}", debounce=600, debounce_max_wait=longest)(lambda: None)
    Schedules(app).add(every("t", seconds=60))
    job = app.result(Schedules(app).run("t")).record
    assert job.visible_at - clock.now() == delay
