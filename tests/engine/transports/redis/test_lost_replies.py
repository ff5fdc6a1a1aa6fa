"""Calls whose reply is lost, and calls on a connection that was cut while idle."""

from contextlib import closing

import pytest
import redis
from tests import services
from tests.engine.transports.redis.redis_tools import job, open_store, wanted
from tests.waiting import wait_for

from taskmq import App, Config
from taskmq.base.deadlines import within
from taskmq.errors import TransportTimeout, TransportUnavailable
from taskmq.jobs.documents import DocumentChange
from taskmq.records import JobFilter
from taskmq.streams import Streams
from taskmq.transport import Ack
from taskmq.transports.redis import links
from taskmq.transports.redis.watch.transaction import Transaction

BATCHES = {
    "one": lambda: [job(result_ttl=0.0)],
    "plain": lambda: [job(result_ttl=0.0) for _ in range(3)],
    "workflow": lambda: [job(result_ttl=0.0, workflow="w"), job(result_ttl=0.0, key="k")],
}
CALLS = {
    "enqueue": lambda store: store.enqueue([job()])[0].created,
    "get": lambda store: store.get(["x"]) == [None],
    "find": lambda store: store.find(JobFilter(dead=True)) == [],
    "stats": lambda store: len(store.stats(["q"])) <= 1,
    "revoke": lambda store: store.revoke(["x"]) == [False],
    "forget": lambda store: store.forget(["x"]) == 0,
    "documents": lambda store: store.documents("none") == [],
    "write": lambda store: store.write(
        [DocumentChange(kind="k", name=job().envelope.id, data=b"", revision="1", expected=None)]
    )[0],
}


@pytest.fixture
def proxy(start_service, redis_server, redis_url):
    return start_service(services.Proxy, redis_server)


def drain(store):
    deliveries = store.reserve(wanted(100))
    store.settle([Ack(each) for each in deliveries])
    return len(deliveries)


@pytest.mark.parametrize("kind", BATCHES)
def test_a_resend_stores_nothing_after_the_jobs_have_run(proxy, redis_url, kind):
    with closing(open_store(proxy.url)) as store, closing(open_store(redis_url)) as worker:
        store.enqueue([job(result_ttl=0.0, workflow="w")])  # loads the scripts
        store.enqueue(BATCHES["one"]())
        store.enqueue(BATCHES["plain"]())
        drain(worker)
        batch = BATCHES[kind]()
        proxy.reset_after(0, services.Way.ANSWERS)
        proxy.refuse()
        with pytest.raises(TransportUnavailable):
            store.enqueue(batch)
        assert drain(worker) == len(batch)
        proxy.heal()
        store.enqueue([job(queue="other")])
        assert all(each.created for each in store.enqueue(batch))
        assert drain(worker) == 0


@pytest.mark.parametrize("kind", BATCHES)
def test_a_resend_without_lua_stores_nothing_either(redis_url, kind, monkeypatch):
    commit = Transaction.commit

    def lose_the_reply(*arguments, **options):
        commit(*arguments, **options)
        raise redis.ConnectionError("reset")

    with closing(open_store(f"{redis_url}?lua=off")) as store:
        store.enqueue([job(queue="other")])
        batch = BATCHES[kind]()
        with monkeypatch.context() as patch:
            patch.setattr(Transaction, "commit", lose_the_reply)
            with pytest.raises(TransportUnavailable):
                store.enqueue(batch)
        assert drain(store) == len(batch)
        assert all(each.created for each in store.enqueue(batch))
        assert drain(store) == 0


def test_a_resend_stores_jobs_that_did_not_arrive(proxy):
    with closing(open_store(proxy.url)) as store:
        store.enqueue([job(queue="other")])
        batch = [job()]
        proxy.black_hole()
        with within(0.1), pytest.raises(TransportTimeout):
            store.enqueue(batch)
        proxy.heal()
        store.enqueue(batch)
        assert drain(store) == 1


def test_a_lost_reply_is_asked_for_again(proxy):
    with closing(open_store(proxy.url)) as store:
        store.enqueue([job(queue="other")])
        proxy.reset_after(0, services.Way.ANSWERS)
        assert store.enqueue([job()])[0].created
        assert drain(store) == 1


def test_a_reservation_is_never_repeated(proxy):
    with closing(open_store(proxy.url)) as store:
        store.enqueue([job() for _ in range(3)])
        store.reserve(wanted(1))
        proxy.reset_after(0, services.Way.ANSWERS)
        with pytest.raises(TransportUnavailable):
            store.reserve(wanted(1))
        wait_for(lambda: store.stats(["q"])[0].ready == 1, "one job is left")


def test_a_producer_keeps_one_receipt(redis_server, redis_url):
    with closing(open_store(redis_url)) as store:
        for _ in range(20):
            store.enqueue([job()])
    (key,) = redis_server.cli("KEYS", "*receipt*").split()
    assert int(redis_server.cli("TTL", key)) > 0


@pytest.mark.parametrize("lua", ["on", "off"])
def test_every_call_survives_a_dropped_idle_connection(proxy, lua, monkeypatch):
    monkeypatch.setattr(links, "MAX_TRUSTED_IDLE", 0.0)
    with closing(open_store(f"{proxy.url}?lua={lua}")) as store:
        for name, call in CALLS.items():
            call(store)
            proxy.reset_after(0, services.Way.REQUESTS)
            assert call(store), name
        assert drain(store) == 2


def test_a_stream_entry_survives_a_dropped_idle_connection(proxy, redis_server, monkeypatch):
    monkeypatch.setattr(links, "MAX_TRUSTED_IDLE", 0.0)
    with closing(App(Config(transport=proxy.url))) as app:
        streams = Streams(app)
        streams.publish("orders", 1)
        proxy.reset_after(0, services.Way.REQUESTS)
        streams.publish("orders", 2)
        proxy.reset_after(0, services.Way.REQUESTS)
        streams.publish_many("orders", [3, 4])
    assert int(redis_server.cli("XLEN", "orders")) == 4
