"""Every public duration takes seconds, text with units, or a timedelta."""

from datetime import timedelta

import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config, ConfigError, Rate, ResultTimeout, Retry, Task, batch, current_task
from taskmq.errors import ReleaseJob
from taskmq.jobs.envelope import load
from taskmq.schedule import every
from taskmq.scheduler import Scheduler
from taskmq.tasks.batching import batch_policy_of
from taskmq.testing import Delay, FakeClock, worker_for
from taskmq.transports.amqp import options as amqp_options
from taskmq.transports.postgres import options as postgres_options
from taskmq.transports.redis import options as redis_options
from taskmq.workflow import group

two_minutes = pytest.mark.parametrize("given", [120, "120", "2m", "1m 60s", timedelta(minutes=2)])


@pytest.fixture
def app():
    with App(Config(transport="memory://"), clock=FakeClock()) as app:
        yield app


@two_minutes
def test_task_options(app, given):
    names = ["timeout", "hard_timeout", "expires", "result_ttl", "dedup_ttl"]
    names += ["debounce", "debounce_max_wait"]
    task = app.task(name="t", unique="{x}", **dict.fromkeys(names, given))(lambda x: x)
    assert [getattr(task.policy, name) for name in names] == [120] * len(names)

    class Slow(Task):
        timeout = given

    assert Slow().policy.timeout == 120


@two_minutes
def test_call_options(app, given):
    task = app.task(name="t")(lambda: None)
    names = ["timeout", "hard_timeout", "key_ttl", "result_ttl", "dedup_ttl"]
    call = task.call().options(dedup="d", **dict.fromkeys(names, given))
    envelope = load(call.submit().record.envelope)
    assert [getattr(envelope, name) for name in names] == [120] * len(names)

    envelope = load(task.submit(eta=given, expires=given, timeout=given).record.envelope)
    later = app._runtime.clock.now() + 120
    assert (envelope.eta, envelope.expires_at, envelope.timeout) == (later, later, 120)


@two_minutes
def test_policies_and_schedules(app, given):
    assert Retry(base=given, max_delay=given) == Retry(base=120, max_delay=120)
    assert Rate(5, per=given) == Rate(5, per=120)
    assert Delay("enqueue", seconds=given).seconds == 120
    assert ReleaseJob(delay=given).delay == 120
    schedule = every("t", seconds=given, jitter=given, grace=given)
    assert schedule == every("t", seconds=120, jitter=120, grace=120)

    @app.task
    @batch(2, wait=given)
    def insert(rows): ...

    assert batch_policy_of(insert).wait == 120


def test_a_schedule_stores_a_timedelta_option_as_seconds():
    schedule = every("t", seconds=1, options={"expires": timedelta(minutes=2)})
    assert schedule.options == {"expires": 120}


@two_minutes
def test_the_delay_of_a_retry_and_the_fake_clock(app, given):
    @app.task
    def flaky():
        if current_task().attempt == 1:
            raise current_task().retry(delay=given)

    result = flaky.delay()
    with worker_for(app) as worker:
        worker.advance("119s")
        assert not result.ready()
        worker.advance(timedelta(seconds=1))
    assert result.successful()


@pytest.mark.parametrize("given", ["10ms", timedelta(milliseconds=10)])
def test_the_timeout_of_a_wait(app, given):
    task = app.task(name="t")(lambda: None)
    for wait in (task.delay().get, task.delay().wait):
        with pytest.raises(ResultTimeout, match=r"after 0\.01 s"):
            wait(given)
    with pytest.raises(ResultTimeout):
        group([task.call()]).submit().get(given)


@pytest.mark.parametrize("given", ["10ms", timedelta(milliseconds=10)])
def test_the_poll_and_join_of_a_scheduler(app, given):
    app.task(name="t")(lambda: None)
    app.schedule(every("t", seconds=1))
    scheduler = Scheduler(app, poll=given)
    scheduler.start()
    try:
        wait_for(lambda: (app._runtime.clock.advance(1), app.queue_length("default"))[1] > 1)
        assert not scheduler.join(given)
    finally:
        scheduler.stop()
    assert scheduler.join(PATIENCE)


def test_url_options():
    assert redis_options.parse("redis://127.0.0.1:1/0?timeout=2m").timeout == 120
    assert postgres_options.parse("postgresql://127.0.0.1:1/db?timeout=2m").timeout == 120
    assert amqp_options.parse("amqp://127.0.0.1:1/?state=memory://&heartbeat=2m").heartbeat == 120


def test_an_unknown_unit_is_refused_with_an_example(app):
    task = app.task(name="t")(lambda: None)
    for name, wrong in {
        "timeout": lambda: app.task(name="u", timeout="soon")(lambda: None),
        "eta": lambda: task.submit(eta="5 fortnights"),
        "Retry.base": lambda: Retry(base="1x"),
    }.items():
        with pytest.raises(ConfigError, match=f"{name} must be a duration such as 90, 30s"):
            wrong()
