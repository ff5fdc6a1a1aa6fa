"""Messages say when they were sent, and only such messages have a wait."""

import json
import time

import pytest

from taskmq.admin.jobs import search
from taskmq.execution.executor import Outcome
from taskmq.execution.timings import add_times
from taskmq.transport import Ack
from taskmq.transport.scans import JobScan
from taskmq_celery.wire.send_time import sent_at, stamp

BODY = [["x"], {}, {}]
UNUSABLE = [None, "billing", "taskmq;sent_at=soon", "taskmq;sent_at=nan", stamp(1.0), stamp(4e9)]


def push(site, task_id, app_id, **headers):
    payload = site.payload(BODY, task="mark", id=task_id, **headers)
    if app_id is not None:
        payload["properties"]["app_id"] = app_id
    site.redis.lpush("celery", json.dumps(payload))


def iso(at):
    return time.strftime("%Y-%m-%dT%H:%M:%S+00:00", time.gmtime(at))


def waits_of(deliveries, started_at):
    times = {}
    add_times(times, [Outcome(Ack(each), runtime=1.0) for each in deliveries], started_at + 1.0)
    return [wait for _, waits in times.values() for wait in waits]


def enqueue_times(store, **filters):
    return {job.id: job.enqueued_at for job in search(store, JobScan(**filters)).jobs}


def test_every_way_of_publishing_records_the_time(site):
    app, before = site.app(), time.time() - 0.001
    for _ in range(3):  # the later calls use a template
        app.send_task("mark", ["x"])
    app.send_task("mark", ["x"], countdown=60)
    app.send_task("mark", ["x"], headers={"tenant": 1})
    now = time.time()
    times = [sent_at(each["properties"], now) for each in site.queued()]
    assert len(times) == 5
    assert before <= times[0] < times[2] <= times[4] <= now + 0.001


def test_an_application_keeps_its_own_app_id(site):
    site.app().send_task("mark", ["x"], app_id="billing")
    assert site.queued()[0]["properties"]["app_id"] == "billing"


@pytest.mark.parametrize("count", [1, 2])  # a single message takes a script of its own
def test_a_job_keeps_its_send_time_from_the_list_to_its_end(site, count):
    app, sent = site.app(result_backend=None), float(int(time.time()) - 60)
    store, ids = site.store(app), [f"t{number}" for number in range(count)]
    for task_id in ids:
        push(site, task_id, stamp(sent))
    assert enqueue_times(store) == dict.fromkeys(ids, sent)
    assert store.stats()[0].oldest_ready_at == sent
    deliveries = site.reserve(app)
    assert waits_of(deliveries, sent + 60) == [60.0] * count
    assert [job.enqueued_at for job in store.store.get(ids)] == [sent] * count
    assert enqueue_times(store, until=sent + 1) == dict.fromkeys(ids, sent)
    assert enqueue_times(store, since=sent + 1) == {}


@pytest.mark.parametrize("app_id", UNUSABLE)
def test_a_message_without_a_usable_time_has_no_wait(site, app_id):
    app = site.app()
    store = site.store(app)
    push(site, "old", app_id)
    app.send_task("mark", ["x"], task_id="new")
    (stats,) = store.stats()
    assert (stats.ready, stats.oldest_ready_at) == (2, None)
    assert enqueue_times(store)["old"] == 0
    assert waits_of(site.reserve(app, limit=1), time.time()) == []
    assert store.store.get(["old"])[0].enqueued_at == enqueue_times(store)["old"] == 0
    assert list(enqueue_times(store, until=time.time() + 1)) == ["new"]


def test_the_time_until_an_eta_is_not_a_wait(site):
    app, now = site.app(), float(int(time.time()))
    push(site, "later", stamp(now - 900), eta=iso(now + 900))
    push(site, "due", stamp(now - 600), eta=iso(now - 30))
    push(site, "plain", stamp(now - 10))
    assert site.store(app).stats()[0].oldest_ready_at == now - 30
    assert waits_of(site.reserve(app), now) == [30.0, 10.0]


def test_the_oldest_age_covers_all_priorities(site):
    app = site.app()
    app.send_task("mark", ["x"], priority=9)
    app.send_task("mark", ["x"], priority=0)
    (first,) = site.queued("celery\x06\x169")
    oldest = site.store(app).stats()[0].oldest_ready_at
    assert oldest == sent_at(first["properties"], time.time()) > 0
