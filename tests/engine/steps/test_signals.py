"""``wait_for`` and `Result.signal`."""

import contextlib
import datetime
import sqlite3

import psycopg
import pytest

from taskmq import App, Config, JobFinished, SignalTimeout, UnknownJob, current_task
from taskmq.testing import worker_for


def collector(app, count=1, **options):
    @app.task(name="collect")
    def collect():
        return [current_task().wait_for("value", **options) for _ in range(count)]

    return collect


def test_early_and_late_signals_are_consumed_in_order_and_once_per_key(app, worker):
    job = collector(app, 4).delay()
    for value, key in [(1, None), (2, "k"), ("repeated", "k"), (3, None)]:
        job.signal("value", value, key=key)
    job.signal("other", "ignored")
    worker.advance(86_400 * 365)
    assert (job.state, job.steps.pending_signals) == ("QUEUED", ["other"])
    job.signal("value", 4)
    worker.run_until_idle()
    assert job.get(0) == [1, 2, 3, 4]


def test_a_signal_that_arrives_during_the_run_is_not_missed(app, worker):
    @app.task
    def task():
        ctx = current_task()
        ctx.step("ask", app.result(ctx.id).signal, "answer", 42)
        return ctx.wait_for("answer")

    job = task.delay()
    worker.run_until_idle()
    assert job.get(0) == 42


def test_a_timeout_is_recorded_and_a_late_signal_goes_to_the_next_wait(app, worker):
    @app.task
    def task():
        ctx, first = current_task(), "timed out"
        with contextlib.suppress(SignalTimeout):
            first = ctx.wait_for("value", timeout="1h")
        return [first, ctx.wait_for("value"), ctx.wait_for("value", timeout=0, default=None)]

    job = task.delay()
    worker.advance(3600)
    job.signal("value", "late")
    worker.run_until_idle()
    assert job.get(0) == ["timed out", "late", None]


def test_several_names_give_the_oldest_signal_with_its_name(app, async_worker, effects):
    @app.task
    async def task():
        effects.add(await current_task().await_for("yes", "no", type=datetime.date))
        effects.add(await current_task().await_for(["yes"]))

    job = task.delay()
    job.signal("no", "2030-01-02")
    job.signal("yes")
    async_worker.run_until_idle()
    assert effects == [("no", datetime.date(2030, 1, 2)), ("yes", None)]


def test_a_finished_or_unknown_job_refuses_a_new_signal(app, worker):
    job = collector(app).delay()
    job.signal("value", 1, key="sent")
    worker.run_until_idle()
    job.signal("value", 1, key="sent")
    with pytest.raises(JobFinished, match=r"has finished \(SUCCEEDED\)"):
        job.signal("value", 2)
    with pytest.raises(UnknownJob, match="there is no job nothing"):
        app.result("nothing").signal("value")


@pytest.mark.cell("signals", "eager mode")
def test_eager_mode_waits_for_a_signal_without_a_timeout():
    job = collector(App(Config(eager=True))).delay()
    assert job.state == "QUEUED"
    job.signal("value", 1)
    assert job.get(0) == [1]


@pytest.mark.parametrize("database", ["sqlite", "postgres"])
@pytest.mark.cell("signals", "transactions")
def test_a_signal_is_part_of_the_callers_transaction(request, tmp_path, database):
    if database == "sqlite":
        url, connection = f"sqlite:///{tmp_path}/app.db", sqlite3.connect(tmp_path / "app.db")
        connection.execute("CREATE TABLE orders (id)")
    else:
        url = request.getfixturevalue("postgres_url")
        connection = psycopg.connect(url)
    with App(Config(transport=url)) as app, contextlib.closing(connection), worker_for(app) as w:
        job = collector(app).delay()
        w.run_until_idle()
        job.signal("value", "rolled back", connection=connection)
        connection.rollback()
        job.signal("value", "committed", connection=connection)
        connection.commit()
        w.run_until_idle()
        assert job.get(0) == ["committed"]
        job.forget()
        assert job.steps.steps == []


def test_signals_from_transactions_are_delivered_one_at_a_time(tmp_path):
    connection = sqlite3.connect(tmp_path / "app.db")
    connection.execute("CREATE TABLE orders (id)")
    with (
        App(Config(transport=f"sqlite:///{tmp_path}/app.db")) as app,
        contextlib.closing(connection),
    ):
        job = collector(app, 20).delay()
        for number in range(20):
            job.signal("value", number, connection=connection)
        connection.commit()
        assert app.transport.stats()[0].held == 19
        with worker_for(app, pool="threads", concurrency=8) as worker:
            worker.run_until_idle()
        assert job.get(0) == list(range(20))
