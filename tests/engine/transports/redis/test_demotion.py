"""Connections leave a primary that has become a replica, although it keeps them open."""

import threading
from contextlib import closing

import pytest
import redis
from tests.engine.transports.redis.redis_tools import job, open_store, wanted
from tests.hosted_redis import HostedRedis
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config
from taskmq.errors import TransportUnavailable
from taskmq.streams.server import StreamServer
from taskmq.transport import Ack
from taskmq.transports.redis import demotion, listener, parse
from taskmq.transports.redis.connections import SUPPORTS_RESP3
from taskmq.transports.redis.errors import NotPrimaryError
from taskmq.transports.redis.lists.keys import Watch
from taskmq.transports.redis.lists.watcher import ListWatcher
from taskmq.transports.redis.server import Server
from taskmq.worker import Worker

pytestmark = pytest.mark.integration

both_modes = pytest.mark.parametrize("lua", ["on", "off"])


@pytest.fixture
def hosted(start_service):
    return HostedRedis(start_service)


@pytest.fixture
def frequent_probes(monkeypatch):
    monkeypatch.setattr(demotion, "PROBE_INTERVAL", 0)
    monkeypatch.setattr(listener, "QUIET", 0.05)


@pytest.fixture
def client(hosted):
    with redis.Redis.from_url(hosted.url) as made:
        demotion.follow_primary(made.connection_pool, "probe")
        yield made


@both_modes
@pytest.mark.parametrize("serves_reads", ["yes", "no"])
def test_producers_and_workers_see_no_error(hosted, lua, serves_reads):
    hosted.old.cli("CONFIG", "SET", "replica-serve-stale-data", serves_reads)
    with closing(open_store(f"{hosted.url}?lua={lua}")) as store:
        store.enqueue([job()])
        (held,) = store.reserve(wanted(1))
        hosted.fail_over()
        later = job()
        store.enqueue([later])
        answer = store.exchange([Ack(held)], wanted(10))
        assert [each.job_id for each in answer.deliveries] == [later.envelope.id]


@both_modes
def test_a_name_that_leads_to_a_replica_serves_only_reads(hosted, lua, frequent_probes):
    with closing(open_store(f"{hosted.url}?lua={lua}")) as store:
        store.enqueue([first := job()])
        hosted.demote()
        for _ in range(2):
            with pytest.raises(TransportUnavailable, match="is a replica"):
                store.enqueue([job()])
            assert store.get([first.envelope.id])[0] is not None
        hosted.move_name()
        store.enqueue([job()])
        assert len(store.reserve(wanted(10))) == 2


def test_a_reader_finds_the_new_primary(hosted, frequent_probes):
    with closing(Server(parse(hosted.url))) as server:
        assert server.call("GET", "key") is None
        hosted.fail_over()
        hosted.new.cli("SET", "key", "new")
        assert server.call("GET", "key") == b"new"


def test_a_subscriber_follows_a_name_that_moves_late(hosted, frequent_probes):
    with closing(Server(parse(hosted.url))) as server, closing(listener.Hub(server)) as hub:
        server.call("PING")
        waiting = hub.listen(["news"])
        waiting.clear()
        hosted.demote()
        assert waiting.wait(PATIENCE)
        hosted.move_name()
        wait_for(lambda: hosted.new.cli("PUBLISH", "news", "x") == "1", "the subscription")


@pytest.mark.skipif(not SUPPORTS_RESP3, reason="the watcher subscribes only over RESP3")
@pytest.mark.parametrize(("keys", "polling"), [([], None), (["list"], None), (["list"], 1)])
def test_an_idle_watcher_finds_the_new_primary(hosted, keys, polling):
    watch = Watch(keys, ["news"], 0.05, polling)
    with closing(Server(parse(hosted.url))) as server, closing(ListWatcher(server, watch)) as idle:
        hosted.fail_over()
        assert idle.wait(PATIENCE)
        wait_for(lambda: hosted.new.cli("PUBLISH", "news", "x") == "1", "the subscription")


def test_a_batch_of_stream_entries_is_added_once(hosted):
    stream = StreamServer(hosted.url, "orders")
    batch = [("XADD", "orders", "*", "n", "1")] * 2
    with closing(stream.link):
        stream.transaction(batch)
        hosted.fail_over()
        assert len(stream.transaction(batch)) == 2
    assert hosted.new.cli("XLEN", "orders") == "4"


def test_a_blocked_command_goes_on_at_the_new_primary(hosted, client):
    popped = []
    thread = threading.Thread(target=lambda: popped.append(client.blpop("list")), daemon=True)
    thread.start()
    wait_for(lambda: "blocked_clients:1" in hosted.old.cli("INFO"), "the blocked command")
    hosted.move_name()
    hosted.demote()
    hosted.new.cli("LPUSH", "list", "x")
    thread.join(PATIENCE)
    assert popped == [(b"list", b"x")]


def test_a_pipeline_that_has_partly_run_is_not_repeated(hosted, client):
    client.ping()
    hosted.move_name()
    pipeline = client.pipeline(transaction=False)
    pipeline.incr("n").execute_command("REPLICAOF", "127.0.0.1", hosted.unused_port).incr("n")
    with pytest.raises(NotPrimaryError):
        pipeline.execute()
    assert (hosted.old.cli("GET", "n"), client.get("n")) == ("1", None)


def test_a_watched_transaction_fails_instead_of_looping(hosted, client):
    def increment(pipeline):
        pipeline.multi()
        pipeline.incr("n")

    hosted.demote()
    with pytest.raises(redis.ReadOnlyError):
        client.transaction(increment, "n")
    hosted.move_name()
    assert client.transaction(increment, "n") == [1]


def test_a_denied_probe_is_tried_once_and_writes_still_move(hosted, client, frequent_probes):
    hosted.old.cli("ACL", "SETUSER", "default", "-del")
    assert [client.incr("n") for _ in range(3)] == [1, 2, 3]
    assert "errorstat_NOPERM:count=1" in hosted.old.cli("INFO", "errorstats").split()
    hosted.fail_over()
    assert client.incr("n") == 4


@pytest.mark.parametrize("options", ["lua=on", "lua=off", "protocol=2"])
def test_an_idle_worker_is_not_ready_on_a_replica(hosted, options, frequent_probes):
    with closing(App(Config(transport=f"{hosted.url}?{options}", heartbeat_interval=0.1))) as app:

        @app.task(name="double")
        def double(number):
            return 2 * number

        worker = Worker(app)
        thread = threading.Thread(target=worker.run, daemon=True)
        thread.start()
        try:
            wait_for(lambda: worker.health().ready, "the start")
            hosted.demote()
            wait_for(lambda: not worker.health().ready, "the outage")
            attempts = hosted.name.accepted + 10
            wait_for(lambda: hosted.name.accepted > attempts or worker.health().ready)
            assert (worker.health().live, worker.health().ready) == (True, False)
            hosted.move_name()
            assert double.delay(2).get(PATIENCE) == 4
            assert worker.health().ready
        finally:
            worker.stop()
            thread.join(PATIENCE)


def test_an_empty_exchange_fails_while_a_primary_refuses_writes(hosted):
    with closing(open_store(hosted.url)) as store:
        hosted.old.cli("CONFIG", "SET", "min-replicas-to-write", 1)
        for call in (lambda: store.enqueue([job()]), lambda: store.reserve(wanted(1))):
            with pytest.raises(TransportUnavailable, match="fewer replicas"):
                call()
        hosted.old.cli("CONFIG", "SET", "min-replicas-to-write", 0)
        assert not store.reserve(wanted(1))
