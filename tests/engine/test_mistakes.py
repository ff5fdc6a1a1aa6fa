"""A mistake that raises nothing is logged once, and a correct program logs nothing."""

import logging
import threading

import pytest
from tests.waiting import wait_for

from taskmq import App, Config, current_task
from taskmq.base import warn_once
from taskmq.client.results import wait_diagnosis
from taskmq.testing import FakeClock
from taskmq.worker import Worker


@pytest.fixture
def warnings(caplog, monkeypatch):
    monkeypatch.setattr(warn_once, "warned", {})
    caplog.set_level(logging.WARNING, "taskmq.mistakes")
    return lambda: [each.getMessage() for each in caplog.records if each.name == "taskmq.mistakes"]


@pytest.fixture
def app():
    with App(Config(transport="memory://"), clock=FakeClock()) as app:
        yield app


def run_jobs(app):
    Worker(app).run_until_idle(timeout=60)


# -- time limits ---------------------------------------------------------------------------------


@pytest.mark.parametrize("pool", ["threads", "solo", "asyncio"])
@pytest.mark.parametrize("option", ["timeout", "hard_timeout"])
def test_a_job_that_outlives_its_limit_warns_once(app, warnings, pool, option):
    slow = app.task(name="slow")(lambda: app._runtime.clock.advance(2))
    results = [slow.call().options(**{option: 1}).submit() for _ in range(2)]
    Worker(app, config=app.config.replace(pool=pool)).run_until_idle(timeout=60)
    assert all(result.successful() for result in results)
    (warning,) = warnings()
    assert f"past its {option} of 1 s, and the {pool} pool cannot stop it" in warning


def test_a_job_that_hangs_past_its_timeout_warns_while_it_runs(app, warnings):
    @app.task(timeout=1)
    def hang():
        app._runtime.clock.advance(2)
        wait_for(warnings)

    result = hang.delay()
    run_jobs(app)
    assert result.successful()


@pytest.mark.parametrize(
    "body",
    [
        lambda ctx: ctx.clock.advance(0.5),
        lambda ctx: ctx.clock.advance(ctx.remaining() + 1),
        lambda ctx: ctx.clock.advance(ctx.deadline - ctx.clock.now() + 1),
    ],
)
def test_a_job_that_ends_in_time_or_watches_its_deadline_does_not_warn(app, warnings, body):
    result = app.task(name="t", timeout=1)(lambda: body(current_task())).delay()
    run_jobs(app)
    assert result.successful()
    assert warnings() == []


# -- waits inside tasks --------------------------------------------------------------------------


@pytest.fixture
def quick_checks(monkeypatch):
    monkeypatch.setattr("taskmq.client.results.result.CHECK_INTERVAL", 0.02)
    monkeypatch.setattr(wait_diagnosis, "STUCK_AFTER", 0.0)


@pytest.mark.parametrize("pool", ["threads", "solo", "asyncio"])
def test_tasks_that_wait_in_every_slot_with_a_timeout_warn(warnings, quick_checks, pool):
    app = App(Config(transport="memory://", pool=pool, concurrency=1))
    inner = app.task(name="inner")(lambda: 1)

    async def awaiting():
        return await (await inner.adelay()).aget(60)

    outer = app.task(name="outer")(awaiting if pool == "asyncio" else lambda: inner.delay().get(60))
    result = outer.delay()
    stuck = threading.Thread(target=run_jobs, args=(app,))
    stuck.start()
    try:
        wait_for(warnings)
    finally:
        wait_for(lambda: run_jobs(app) or result.ready())  # a second worker ends the wait
        stuck.join()
    assert result.get() == 1
    (warning,) = warnings()
    assert warning.startswith("task outer holds a slot")
    assert "ctx.run" in warning


def test_a_wait_for_another_workers_queue_does_not_warn(warnings, quick_checks):
    app = App(Config(transport="memory://"))
    inner = app.task(name="inner", queue="other")(lambda: 1)
    result = app.task(name="outer")(lambda: inner.delay().get(timeout=0.1)).delay()
    Worker(app, queues=["default"]).run_until_idle(timeout=60)
    assert "no live worker serves the queue 'other'" in result.record.failure.message
    assert warnings() == []


def test_an_await_inside_a_task_keeps_its_timeout(quick_checks):
    app = App(Config(transport="memory://"))
    inner = app.task(name="inner")(lambda: 1)

    @app.task
    async def outer():
        await (await inner.asubmit(eta="1h")).aget(0.1)

    result = outer.delay()
    run_jobs(app)
    assert "is QUEUED after 0.1 s: it is delayed" in result.record.failure.message


# -- options -------------------------------------------------------------------------------------


def test_a_queue_pattern_points_to_fair_keys(caplog):
    Worker(App(Config(transport="memory://")), queues=["tenant-*", "mail"]).run_until_idle()
    (warning,) = [each for each in caplog.messages if "fair_key" in each]
    assert "'tenant-*' is not a pattern" in warning
