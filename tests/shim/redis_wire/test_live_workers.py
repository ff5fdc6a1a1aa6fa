"""A canvas is native only if the registry has a live worker for each of its tasks and queues."""

import time

import pytest

from celery import Celery, chord, group
from celery._bridge.engine import engine_for
from celery._bridge.publishing.route import Form
from celery.canvas.route import route_of_canvas
from taskmq.errors import TransportUnavailable
from taskmq.records import WorkerRecord
from taskmq_celery.wire.redis import live_workers


@pytest.fixture
def app(redis_url):
    with Celery(broker=redis_url, backend=redis_url, set_as_current=False) as made:
        made.add = made.task(name="add", shared=False)(lambda *values: sum(values))
        yield made


def register(app, name, *queues, tasks=("add",), age=0.0):
    at = time.time() - age
    times = {"started_at": at, "heartbeat_at": at, "heartbeat_interval": 10.0}
    record = WorkerRecord(id=name, queues=queues, tasks=tasks, pool="solo", concurrency=1, **times)
    engine_for(app).transport.register(record)


def is_native(canvas, **options):
    return route_of_canvas(canvas.app, canvas, options).form is Form.JOB


def test_only_a_live_worker_with_the_task_counts(app):
    canvas = app.add.s(1) | app.add.s(2)
    register(app, "stale", "celery", age=31)
    register(app, "of another app", "celery", tasks=("other",))
    register(app, "of another queue", "mail")
    assert not is_native(canvas)
    register(app, "live", "celery")
    assert is_native(canvas)
    engine_for(app).transport.deregister("live")
    assert not is_native(canvas)


def test_queues_are_inherited_as_in_the_workflow(app):
    register(app, "w", "mail")
    plain, mailed = app.add.s(1), app.add.s(1).set(queue="mail")
    assert is_native(chord([plain, plain], plain), queue="mail")
    assert is_native(mailed | group(plain, plain, queue="mail"))
    assert is_native(plain | mailed, queue="mail")
    assert not is_native(plain | plain, queue="mail")
    assert not is_native(mailed | mailed.clone().set(link=plain))


def test_the_whole_registry_is_read_only_until_a_worker_matches(app, monkeypatch):
    def fail(*_):
        raise TransportUnavailable("down")

    monkeypatch.setattr(live_workers, "MAX_AGE", 0.0)
    register(app, "w", "celery")
    canvas, store = app.add.s(1) | app.add.s(2), engine_for(app).transport.store
    assert is_native(canvas)
    monkeypatch.setattr(store, "workers", fail)
    assert is_native(canvas)
    monkeypatch.setattr(store, "named_workers", fail)
    assert not is_native(canvas)
