"""A caller that subscribed to a new task before publishing it waits without reading first."""

import pytest
from tests.waiting import PATIENCE, wait_for

from celery._bridge.publishing import early_subscriptions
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


def report_steps(task, task_id):
    for step in range(3):
        task.update_state(task_id, "PROGRESS", step)


def updates_seen(task):
    """What ``on_message`` gets of a call whose run is over before the wait begins."""
    result, seen = task.delay(), []
    if channels(task.app):
        key = task.backend.get_key_for_task(result.id)
        wait_for(lambda: task.backend.client.pubsub_numsub(key)[0][1])
    task.apply(task_id=result.id)
    task.backend.mark_as_done(result.id, "done")
    result.get(PATIENCE, on_message=lambda meta: seen.append(meta["result"]))
    return seen


def channels(app):
    return app.backend.result_consumer.subscribed_to


@pytest.mark.parametrize("options", [{}, {"autoretry_for": (OSError,)}])
def test_on_message_sees_the_earlier_updates_of_a_helper_function(site, options):
    @site.app().task(bind=True, shared=False, **options)
    def work(self):
        report_steps(self, self.request.id)

    assert updates_seen(work) == [0, 1, 2, "done"]


def test_an_unbound_task_subscribes_once_on_message_has_been_used(site):
    @site.app().task(shared=False)
    def work():
        report_steps(work, work.request.id)

    assert updates_seen(work) == ["done"]
    assert updates_seen(work) == [0, 1, 2, "done"]


def test_calls_stop_subscribing_while_no_wait_has_on_message(site, monkeypatch):
    monkeypatch.setattr(early_subscriptions, "MAX_UNUSED", 2)
    app = site.app()
    work = app.task(name="work", bind=True, shared=False)(lambda self: None)
    results = [work.delay() for _ in range(3)]
    assert channels(app) == {app.backend.get_key_for_task(each.id) for each in results[:2]}


def test_a_bound_task_is_sent_while_the_backend_is_unreachable(site, tmp_path):
    app = site.app(result_backend=f"redis+socket://{tmp_path}/missing.sock")
    work = app.task(name="work", bind=True, shared=False)(lambda self: None)
    work.delay(), work.delay()
    assert site.redis.llen("celery") == 2
