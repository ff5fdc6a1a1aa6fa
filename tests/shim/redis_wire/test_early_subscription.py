"""A caller that subscribed to a new task before publishing it waits without reading first."""

import pytest
from tests.waiting import PATIENCE

from celery._bridge.results import fallback
from celery.backends import redis_consumer

pytestmark = pytest.mark.integration


@pytest.fixture
def app(site, monkeypatch):
    """Its next call is subscribed to early. It never looks for missed results."""
    monkeypatch.setattr(redis_consumer, "NEW_TASK_TTL", PATIENCE)
    monkeypatch.setattr(fallback, "MIN_INTERVAL", 3600.0)
    made = site.app()
    made.backend._caller_waits = True
    return made


def store_silently(site, app, task_id):
    record = app.backend.encode({"task_id": task_id, "status": "SUCCESS", "result": 7})
    site.redis.set(app.backend.get_key_for_task(task_id), record)


def test_the_result_is_pushed_and_never_read(site, app, monkeypatch):
    site.worker()
    monkeypatch.setattr(app.backend, "get", lambda key: pytest.fail(f"{key} was read"))
    assert app.send_task("mark", ["a"]).get(PATIENCE) == "a"


def test_a_reused_id_finds_its_stored_result(site, app):
    store_silently(site, app, "used")
    assert app.send_task("mark", ["a"], task_id="used").get(PATIENCE) == 7


def test_a_short_timeout_reads_first(site, app):
    result = app.send_task("mark", ["a"])
    store_silently(site, app, result.id)
    assert result.get(0.001) == 7


def test_an_interrupted_subscription_reads_first(site, app):
    result = app.send_task("mark", ["a"])
    app.backend.result_consumer.cancel_for(result.id)
    store_silently(site, app, result.id)
    assert result.get(PATIENCE) == 7


def test_a_result_that_was_not_pushed_is_found_later(site, app, monkeypatch):
    monkeypatch.setattr(fallback, "MIN_INTERVAL", 0.0)
    result = app.send_task("mark", ["a"])
    store_silently(site, app, result.id)
    assert result.get(PATIENCE) == 7
