"""Results for a program from Celery 5.6 or from 5.7. Databases: test_database_rows.py."""

import json
import pickle
import sys
from types import ModuleType
from unittest.mock import Mock

import pytest
from redis import Redis
from tests.waiting import PATIENCE

from celery.app.task import Context
from celery.backends import cassandra, mongodb
from celery.backends.encoding import COMPRESSED_PAYLOAD_MAGIC
from celery.backends.redis import RedisBackend
from celery.exceptions import ImproperlyConfigured, TaskRevokedError, TimeoutError

each_release = pytest.mark.parametrize("release", ["5.6", "5.7"])


@each_release
def test_compression(make_app, redis_url, work, release):
    settings = {"broker": redis_url, "backend": redis_url, "result_compression": "gzip"}
    app = make_app(taskmq_replaces=release, **settings)
    result = app.task(name="one", shared=False)(lambda: 1).delay()
    work(app)
    with Redis.from_url(redis_url) as client:
        stored = client.get(f"celery-task-meta-{result.id}")
    if release == "5.6":
        assert json.loads(stored)["result"] == 1
    else:
        assert stored.startswith(COMPRESSED_PAYLOAD_MAGIC)
    assert make_app(taskmq_replaces="5.6", **settings).backend.get_result(result.id) == 1


def test_an_unknown_compression_method_is_not_applied(make_app, tmp_path):
    backend = make_app(backend=f"file://{tmp_path}", result_compression="zip9").backend
    assert backend.encode([1]) == "[1]"


WAITS = {
    "get": lambda app, result, **options: [result.get(**options)],
    "join": lambda app, result, **options: app.ResultSet([result]).join(**options),
    "group": lambda app, result, **options: app.GroupResult("g", [result]).get(**options),
}


@each_release
@pytest.mark.parametrize("wait", WAITS)
@pytest.mark.parametrize("backend", ["rpc://", "cache+memory://", "db+sqlite:///{}/r.db", "redis"])
def test_a_zero_timeout(make_app, request, tmp_path, work, release, wait, backend):
    url = request.getfixturevalue("redis_url") if backend == "redis" else backend.format(tmp_path)
    app = make_app(backend=url, taskmq_replaces=release)
    result = app.task(name="one", shared=False)(lambda: 1).delay()
    polls = []

    def run_after_two_polls():
        polls.append(1)
        if len(polls) == 2:
            work(app)

    options = {"timeout": 0, "interval": 0.01, "on_interval": run_after_two_polls}
    if release == "5.6":
        assert WAITS[wait](app, result, **options) == [1]
    else:
        with pytest.raises(TimeoutError):
            WAITS[wait](app, result, **options)


def test_a_zero_timeout_for_a_finished_task_gives_its_value(make_app, work):
    app = make_app()
    result = app.task(name="one", shared=False)(lambda: 1).delay()
    work(app)
    assert result.get(timeout=0) == 1


@each_release
def test_revoking_an_eager_result(make_app, release):
    result = make_app(taskmq_replaces=release).task(name="one", shared=False)(lambda: 1).apply()
    result.revoke()
    assert result.state == "REVOKED"
    assert type(result.result) is (int if release == "5.6" else TaskRevokedError)


@each_release
def test_rpc_replies(make_app, rabbitmq_url, release):
    app = make_app(broker=rabbitmq_url, taskmq_replaces=release, result_extended=True)
    backend = app.backend
    assert backend.binding.durable == (release != "5.6")
    assert backend.get_state("t") == "PENDING"  # declares the queue
    backend.mark_as_done("t", 1, Context(task="add", args=[1], kwargs={}, reply_to=backend.oid))
    backend._inbox.wait(PATIENCE)
    reply = backend._inbox.latest("t")
    assert reply["result"] == 1
    assert ("args" in reply, "date_done" in reply) == (release != "5.6",) * 2


@each_release
@pytest.mark.parametrize("redelivered", [False, True])
def test_a_write_after_a_success_in_mongodb(make_app, monkeypatch, release, redelivered):
    stored = {"_id": "t", "status": "SUCCESS"}

    def replace_one(query, document, upsert):
        if query.get("status") == {"$ne": stored["status"]}:
            raise mongodb.DuplicateKeyError("t")
        stored.update(document)

    monkeypatch.setattr(mongodb, "pymongo", Mock(version_tuple=(4,)))
    backend = mongodb.MongoBackend(app=make_app(taskmq_replaces=release))
    backend.collection = Mock(replace_one=replace_one)
    backend.store_result(
        "t", {}, "SEEN", request=Context(delivery_info={"redelivered": redelivered})
    )
    assert stored["status"] == ("SEEN" if release == "5.6" and not redelivered else "SUCCESS")


@each_release
def test_a_write_after_a_success_in_cassandra(make_app, monkeypatch, release):
    driver = Mock()
    session = driver.cluster.Cluster().connect()
    session.execute().one.return_value = ["SUCCESS"]
    monkeypatch.setattr(cassandra, "cassandra", driver)
    app = make_app(taskmq_replaces=release)
    backend = cassandra.CassandraBackend(["127.0.0.1"], "space", "table", app=app)
    backend.store_result("t", {}, "SEEN")
    assert ("SEEN" in session.execute.call_args.args[1]) == (release == "5.6")


@pytest.mark.parametrize(
    ("release", "installed", "used"),
    [
        ("5.6", "pymemcache pylibmc memcache", "pylibmc"),
        ("5.6", "pymemcache memcache", "memcache"),
        ("5.6", "pymemcache", "pymemcache"),
        ("5.7", "pymemcache pylibmc", "pymemcache"),
        ("5.7", "pylibmc", "pylibmc"),
        (None, "pymemcache pylibmc", "pylibmc"),
        (None, "memcache", "memcache"),
        (None, "", None),
    ],
)
def test_the_memcached_library(make_app, monkeypatch, release, installed, used):
    parts = ("pymemcache.client.base", "pymemcache.client.hash", "pymemcache.client.retrying")
    for name in ("pylibmc", "memcache", "pymemcache", *parts):
        library, module = name.partition(".")[0], ModuleType(name)
        module.Client = module.HashClient = Mock(return_value=library)
        monkeypatch.setitem(sys.modules, name, module if library in installed.split() else None)
    app = make_app(backend="cache+memcached://127.0.0.1:1;127.0.0.1:2/", taskmq_replaces=release)
    if used is None:
        with pytest.raises(ImproperlyConfigured, match="pymemcache, pylibmc or python-memcached"):
            app.backend.get("key")
    else:
        assert app.backend.client == used


def test_a_redis_subclass_may_have_the_signatures_of_celery_5_6(make_app, redis_url):
    class Custom(RedisBackend):
        def set(self, key, value):
            return super().set(key, value)

        def _set(self, key, value):
            return super()._set(key, value)

    backend = Custom(app=make_app(result_expires=60), url=redis_url)
    backend.mark_as_failure("t", KeyError())
    assert backend.get_state("t") == "FAILURE"
    assert 0 < backend.client.ttl("celery-task-meta-t") <= 60
    backend.close()


def test_the_pickle_of_a_result_names_only_celerys_classes(app):
    group = app.GroupResult("g", [app.AsyncResult("t", parent=app.AsyncResult("p"))])
    assert b"_unpickle" not in pickle.dumps(group)
    app.set_current()
    loaded = pickle.loads(pickle.dumps(group))  # noqa: S301  # its own
    assert (loaded, loaded[0].parent, loaded[0].backend) == (group, "p", app.backend)
