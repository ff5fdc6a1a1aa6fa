"""Worker lists, queue lengths, purges and revokes by id, on every store."""

import uuid
from contextlib import closing

import pytest

from taskmq import App, Config, ConfigError, JobState, TransportError
from taskmq.compat import CeleryInspect, celery_ping
from taskmq.records import WorkerRecord
from taskmq.transport import Reservation

pytestmark = pytest.mark.rotate("app")


@pytest.fixture(params=["memory", "sqlite", "redis", "redis_without_lua", "postgres"])
def app(request, tmp_path):
    local = {"memory": "memory://", "sqlite": f"sqlite:///{tmp_path}/jobs.db"}
    url = local.get(request.param) or request.getfixturevalue(f"{request.param}_url")
    with closing(App(Config(transport=url, id_format="uuid"))) as made:
        made.task(name="send", queue="mail")(lambda to, copy=False: None)
        yield made


def register(app, name, silent_for=0.0, **meta):
    at = app._runtime.clock.now() - silent_for
    record = WorkerRecord(
        id=name,
        queues=("mail",),
        pool="solo",
        concurrency=1,
        started_at=at - 60,
        heartbeat_at=at,
        heartbeat_interval=5,
        tasks=("send",),
        meta=meta,
    )
    app.transport.register(record)


def test_ids_may_be_strings_uuids_or_missing(app):
    jobs = app.tasks["send"].submit_many([(n,) for n in range(4)])
    assert app.revoke_jobs(uuid.UUID(jobs[0].id)) == 1
    assert app.revoke_jobs(None) == app.revoke_jobs([]) == 0
    assert app.revoke_jobs(iter([jobs[1].id, jobs[1].id, None, "unknown", jobs[2].id])) == 2
    assert [job.state for job in jobs] == [JobState.REVOKED] * 3 + [JobState.QUEUED]


def test_the_length_counts_due_jobs_and_a_purge_deletes_delayed_ones_too(app):
    app.check_connection()
    app.tasks["send"].delay(1)
    app.tasks["send"].submit(2, eta=3600)
    assert (app.queue_length("mail"), app.queue_length("other")) == (1, 0)
    with pytest.raises(ConfigError, match="no queue given"):
        app.purge()
    assert app.purge(*app.queues()) == 2
    assert app.queue_length("mail") == 0


def test_only_live_workers_answer(app):
    register(app, "gone", silent_for=3600)
    assert (celery_ping(app), CeleryInspect(app).active()) == ([], None)
    assert CeleryInspect(app).scheduled() is None
    register(app, "w")
    assert celery_ping(app) == [{"w": {"ok": "pong"}}]
    assert celery_ping(app, ["other"]) == []
    inspect = CeleryInspect(app, [])
    assert inspect.registered() == {"w": ["send"]}
    assert inspect.active_queues()["w"][0]["name"] == "mail"
    assert inspect.stats()["w"]["uptime"] >= 60


def test_running_and_delayed_jobs_are_listed_by_worker(app):
    register(app, "w")
    job, later = app.tasks["send"].delay("a", copy=True), app.tasks["send"].submit("b", eta=3600)
    app.transport.reserve(Reservation(queues={"mail": 1}, worker="w", lease=60.0, limit=1))
    (active,) = CeleryInspect(app).active()["w"]
    assert (active["id"], active["name"]) == (job.id, "send")
    assert (active["args"], active["kwargs"]) == (["a"], {"copy": True})
    assert active["time_start"] > 0
    assert [each["request"]["id"] for each in CeleryInspect(app).scheduled()["w"]] == [later.id]


def test_prefetched_jobs_are_reserved_and_not_active(app):
    jobs = app.tasks["send"].submit_many([(n,) for n in range(3)])
    app.transport.reserve(Reservation(queues={"mail": 1}, worker="w", lease=60.0, limit=3))
    register(app, "w", jobs=[{"id": jobs[1].id}])
    inspect = CeleryInspect(app)
    assert [each["id"] for each in inspect.active()["w"]] == [jobs[1].id]
    assert {each["id"] for each in inspect.reserved()["w"]} == {jobs[0].id, jobs[2].id}


@pytest.mark.parametrize("url", ["redis://127.0.0.1:1", "postgresql://127.0.0.1:1/jobs"])
def test_an_unreachable_store_fails_the_check(url):
    with closing(App(Config(transport=url))) as app, pytest.raises(TransportError):
        app.check_connection()
