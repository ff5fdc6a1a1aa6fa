"""A live worker runs what Celery and other producers put in kombu's lists."""

import datetime
import json

import pytest
from billiard.exceptions import WorkerLostError
from tests.shim.app.test_security import identity
from tests.waiting import PATIENCE, wait_for

from celery.exceptions import TaskRevokedError
from taskmq.records import JobFilter

pytestmark = pytest.mark.integration


def dead_letters(site, count):
    store = site.store(site.app())
    wait_for(lambda: len(store.find(JobFilter(dead=True))) >= count)
    return store.find(JobFilter(dead=True))


def test_all_protocols_serializers_and_compressions_run(site):
    site.tasks("app.conf.accept_content = ['json', 'pickle', 'msgpack', 'yaml']")
    results = {}
    for protocol in (1, 2):
        app = site.app(task_protocol=protocol)
        for serializer in ("json", "pickle", "msgpack", "yaml"):
            for compression in (None, "gzip", "bzip2"):
                name = f"{protocol} {serializer} {compression}"
                options = {"serializer": serializer, "compression": compression}
                results[name] = app.send_task("mark", [name], **options)
    site.worker("-c", "1", C_FORCE_ROOT="1")
    assert [each.get(PATIENCE) for each in results.values()] == list(results)


def test_minimal_messages_from_other_languages_run(site):
    site.worker()
    site.push({"task": "mark", "id": 7, "args": ["one"], "eta": "2020-01-01T00:00:00"})
    site.push([["two"], {}, None], task="mark", id="größe")
    site.push([None, {"text": "three"}, {}], task="mark", id="3", eta="2020-01-01T00:00:00Z")
    assert site.notes(3) == ["one", "two", "three"]
    assert site.app().AsyncResult("größe").get(PATIENCE) == "two"


def test_malformed_messages_are_kept_and_stop_nothing(site):
    garbage = [b"\xff\x00", b"", b"[]", b'{"headers": 1, "body": 2}', b"[" * 5000]
    site.redis.lpush("celery", *garbage)
    site.push([[], {}, {}], id="no-task")
    site.push([[], [1], {}], task="mark", id="kwargs")
    site.push([[1], {}, {}], task="mark", id="eta", eta="soon")
    site.push([[1], {}, {}], task="mark", id="stamps", stamps=3)
    site.push([[1], {}, {}], task="mark", id="limit", timelimit=5)
    site.app().send_task("mark", ["pickled"], serializer="pickle")
    site.app().send_task("mark", ["good"])
    site.worker()
    assert site.notes(1) == ["good"]
    letters = dead_letters(site, 11)
    assert {each.dead_reason for each in letters} == {"malformed"}
    assert all(raw in each.envelope for raw, each in zip(garbage, letters, strict=False))
    assert "accept_content" in letters[-1].failure.message


def test_only_signed_tasks_run(site):
    key, certificate = identity("site")
    site.program.write(key, "site.key")
    site.program.write(certificate, "site.pem")
    site.tasks("""
        app.conf.update(task_serializer="auth", accept_content=["auth"])
        app.setup_security(key="site.key", cert="site.pem", store="*.pem")
    """)
    site.app().send_task("mark", ["unsigned message"])
    site.native_app().send_task("mark", ["unsigned job"])
    site.program.ask("from proj import mark; (mark.s('signed') | mark.s()).delay(); print(0)")
    site.worker()
    assert site.notes(2) == ["signed", "signed"]
    assert len(dead_letters(site, 2)) == 2


def test_messages_left_unacknowledged_by_a_dead_celery_worker_run(site):
    for tag, taken_at in [("old", 1), ("recent", 4e9)]:
        payload = site.payload([[tag], {}, {}], task="mark", id=tag)
        site.redis.hset("unacked", tag, json.dumps([payload, "", "celery"]))
        site.redis.zadd("unacked_index", {tag: taken_at})
    site.worker()
    assert site.notes(1) == ["old"]
    wait_for(lambda: site.redis.hkeys("unacked") == [b"recent"], "the old one is settled")


@pytest.mark.parametrize("protocol", [1, 2])
def test_a_revoke_outlasts_the_absence_of_workers(site, protocol):
    app = site.app(task_protocol=protocol)
    revoked = app.send_task("mark", ["revoked"])
    app.send_task("mark", ["kept"])
    revoked.revoke()
    assert revoked.state == "REVOKED"
    site.worker().wait_for("Discarding revoked task")
    assert site.notes(1) == ["kept"]


@pytest.mark.parametrize("protocol", [1, 2])
def test_terminate_reaches_a_running_message(site, protocol):
    site.tasks("@app.task(name='hang')\ndef hang(): note('started'); __import__('time').sleep(600)")
    app = site.app(task_protocol=protocol)
    site.worker("-c", "1")
    result = app.send_task("hang")
    site.notes(1)
    result.revoke(terminate=True)
    assert app.send_task("mark", ["free"]).get(PATIENCE) == "free"
    assert result.state == "REVOKED"


def test_an_expired_message_is_revoked(site):
    result = site.app().send_task("mark", ["late"], expires=-1)
    site.worker()
    with pytest.raises(TaskRevokedError, match="expired"):
        result.get(PATIENCE)


@pytest.mark.parametrize("wire", ["auto", "celery"])
def test_retries_keep_count_priority_and_typed_headers(site, wire):
    site.tasks("""
        @app.task(name="flaky", bind=True)
        def flaky(self, n):
            request = self.request
            note((n, request.retries, request.delivery_info["priority"], request.at.year))
            if request.retries < 3:
                raise self.retry(args=[2] if request.retries == 1 else None, countdown=0.01)
            return request._tenant
    """)
    site.worker(TASKMQ_WIRE=wire)
    headers = {"at": datetime.date(2001, 1, 1), "_tenant": "acme"}
    assert site.app().send_task("flaky", [1], priority=5, headers=headers).get(PATIENCE) == "acme"
    assert site.notes(4) == [str((n, count, 5, 2001)) for count, n in enumerate([1, 1, 2, 2])]


def test_topic_and_broadcast_routing_reach_the_bound_queues(site):
    site.tasks("""
        topic = Exchange("topic", "topic")
        app.conf.task_queues = [Queue("celery"), Queue("feeds", topic, "feed.#"), Broadcast("all")]
        app.conf.task_queues += [Queue("fan", Exchange("fan", "fanout"))]
        @app.task(bind=True)
        def where(self, text): note(f"{text} {self.request.hostname}")
    """)
    site.worker("-P", "solo", "-n", "a@x", "-Q", "celery,all,fan")
    site.worker("-P", "solo", "-n", "b@x", "-Q", "feeds,all,fan")
    site.program.ask("""
        from proj import where
        where.apply_async(["feed"], queue="feeds", routing_key="feed.import")
        where.apply_async(["all"], queue="all")
        where.apply_async(["fan"], queue="fan")
        print(0)
    """)
    assert sorted(site.notes(5)) == ["all a@x", "all b@x", "fan a@x", "fan b@x", "feed b@x"]


@pytest.mark.parametrize("store", ["redis", "sqlite"])
@pytest.mark.usefixtures("as_celery_5_7")
def test_the_workers_definition_decides_for_calls_by_name(site, store):
    url = site.url if store == "redis" else site.program.url
    site.tasks("""
        app.conf.result_serializer = "pickle"
        @app.task(name="once", acks_late=False)
        def once(): note("once"); os.kill(os.getpid(), 9)
        @app.task(name="twice", bind=True)
        def twice(self):
            return self.request.delivery_info["redelivered"] or os.kill(os.getpid(), 9)
        @app.task(name="quiet", ignore_result=True)
        def quiet(): return "secret"
        @app.task(name="rich")
        def rich(): return {1, 2}
    """)
    app = site.app(
        broker_url=url, result_backend=url, task_acks_late=False, result_accept_content=["pickle"]
    )
    app.conf.result_serializer = "pickle"
    once, twice, quiet, rich = map(app.send_task, ["once", "twice", "quiet", "rich"])
    site.worker("-c", "1", CELERY_BROKER_URL=url, CELERY_RESULT_BACKEND=url)
    assert rich.get(PATIENCE) == {1, 2}
    assert twice.get(PATIENCE) is True
    assert isinstance(once.get(PATIENCE, propagate=False), WorkerLostError)
    assert site.notes(1) == ["once"]
    assert (quiet.state, quiet.result) == ("PENDING", None)


def test_a_killed_worker_loses_only_the_running_at_most_once_task(site):
    site.tasks("""
        app.conf.task_acks_late = False
        @app.task(name="crash")
        def crash(): os.kill(os.getpid(), 9)
    """)
    app = site.app()
    results = [app.send_task(*(["crash"] if n == 20 else ["mark", [n]])) for n in range(41)]
    assert site.worker().exit_code() == -9
    site.worker()
    assert len(site.notes(40)) == len(set(site.notes(40))) == 40
    assert isinstance(results[20].get(PATIENCE, propagate=False), WorkerLostError)


def test_a_worker_gets_remote_commands_once_it_is_ready(site, server):
    """kombu subscribes in the first ``drain_events``, which is slow here."""
    site.tasks("""
        import time, redis
        from celery.signals import worker_ready
        from celery.worker import pidbox
        from taskmq_celery.wire.kombu_sockets import SubscriptionCheck

        drain = SubscriptionCheck.drain_events
        SubscriptionCheck.drain_events = lambda *args, **kw: (time.sleep(0.5), drain(*args, **kw))
        pidbox.START_TIMEOUT = 60

        @worker_ready.connect
        def count_subscribers(**_):
            note(redis.Redis.from_url(app.conf.broker_url).pubsub_numpat())
    """)
    site.program.environment.update(CELERY_BROKER_URL=server.url)
    site.worker("-P", "solo", "--without-mingle", "--without-gossip")
    assert site.notes(1) == ["1"]


@pytest.mark.real_start
def test_a_worker_does_not_load_the_code_of_converted_apps_or_workflows(site):
    """They would add about 17 MiB to a prefork worker."""
    site.tasks("""
        import sys

        @app.task(name="loaded")
        def loaded(*names):
            return [name for name in names if name in sys.modules]
    """)
    site.worker("-P", "prefork", "-c", "1")
    names = "taskmq.app", "taskmq.compat", "taskmq.schedule", "taskmq.workflow"
    assert site.app().send_task("loaded", names).get(timeout=PATIENCE) == ["taskmq.app"]
