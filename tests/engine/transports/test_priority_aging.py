"""``Config(priority_aging=...)`` in a worker, and the stores that refuse it."""

import pytest
from msgspec.structs import replace

from taskmq import App, Config, ConfigError, StoreWrapper
from taskmq.plugins import open_transport
from taskmq.testing import FakeClock
from taskmq.worker import Worker

REFUSAL = "priority_aging is set, which the store"


def aging_app(transport="memory://", **settings):
    return App(Config(transport=transport, priority_aging="1m", **settings), clock=FakeClock())


def test_the_interval_is_a_positive_duration():
    assert Config().priority_aging is None
    assert Config.from_env({"TASKMQ_PRIORITY_AGING": "2m"}).priority_aging == 120
    with pytest.raises(ConfigError, match="priority_aging"):
        Config(priority_aging=0)


@pytest.mark.parametrize("limit", [{}, {"rate_limit": "100000/s", "rate_scope": "worker"}])
def test_a_worker_does_not_put_prefetched_jobs_behind_younger_ones(limit):
    ran = []
    with aging_app(concurrency=1, pool="solo") as app:
        job = app.task(name="job", **limit)(lambda priority: ran.append(priority))
        for priority in (0, 5):
            app.submit_many([job.call(priority).options(priority=priority) for _ in range(300)])
            app._runtime.clock.advance(600)
        Worker(app).run_until_idle(60)
    assert ran == [0] * 300 + [5] * 300


def test_a_store_without_the_capability_refuses_only_the_setting():
    class Older(StoreWrapper):
        @property
        def capabilities(self):
            return replace(self.inner.capabilities, priority_aging=False)

    with aging_app(Older(open_transport("memory://", clock=FakeClock()))) as app:
        job = app.task(name="job")(lambda: 1).delay()
        with pytest.raises(ConfigError, match=REFUSAL):
            Worker(app).run_until_idle(60)
        Worker(app, config=app.config.replace(priority_aging=None)).run_until_idle(60)
        assert job.get(0) == 1


def test_redis_refuses_it_without_lua(redis_url):
    with aging_app(f"{redis_url}?lua=off") as app, pytest.raises(ConfigError, match="Lua"):
        Worker(app).run_until_idle(60)


def test_redis_refuses_it_with_celery_messages(redis_url):
    config = Config(transport=redis_url, priority_aging=60, drain_celery=True)
    with App(config) as app, pytest.raises(ConfigError, match=REFUSAL):
        Worker(app).run_until_idle(60)
