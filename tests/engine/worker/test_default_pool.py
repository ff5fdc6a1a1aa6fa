"""A worker chooses a pool that can run the app's tasks, unless one is named."""

import asyncio

import pytest
from tests.waiting import PATIENCE

from taskmq import App, Config, ConfigError, JobState
from taskmq.worker import Worker


def mixed_app(config):
    app = App(config)

    @app.task(name="later")
    async def later():
        return "async"

    app.task(name="now")(lambda: "sync")
    return app


def test_an_app_with_both_kinds_of_task_runs_without_naming_a_pool():
    with mixed_app(Config(transport="memory://").replace(concurrency=2)) as app:
        results = [app.tasks[name].delay() for name in ("later", "now")]
        assert asyncio.run(results[0].astate()) is JobState.QUEUED
        Worker(app).run_until_idle(PATIENCE)
        assert [result.get(PATIENCE) for result in results] == ["async", "sync"]
        assert asyncio.run(results[0].ainfo())["state"] is JobState.SUCCEEDED
        assert asyncio.run(results[0].aprogress()) is None


def test_an_app_without_async_tasks_keeps_the_threads_pool():
    with App(Config(transport="memory://")) as app:
        worker = Worker(app)
        worker.run_until_idle(PATIENCE)
    assert worker.config.pool == app.config.pool == "threads"


@pytest.mark.parametrize(
    "config", [Config(pool="threads"), Config.from_env({"TASKMQ_POOL": "threads"})]
)
def test_a_named_pool_that_cannot_run_a_task_refuses(config):
    with mixed_app(config) as app, pytest.raises(ConfigError, match="'later' is async def"):
        Worker(app).run_until_idle(PATIENCE)
