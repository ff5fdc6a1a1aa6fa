"""With ``min_replicas=N``, a submit fails unless N replicas have it."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from msgspec import Raw
from tests import services
from tests.engine.transports.redis.redis_tools import job, open_store, wanted
from tests.switched_redis import SwitchedRedis, calls, follow
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config
from taskmq.base.deadlines import within
from taskmq.errors import ConfigError, IdempotencyConflict, TransportError, TransportUnavailable
from taskmq.streams import Streams
from taskmq.transport import Ack
from taskmq.transports.redis import parse

pytestmark = pytest.mark.integration
both_modes = pytest.mark.parametrize("lua", ["on", "off"])


@pytest.fixture
def primary(start_service):
    return start_service(services.Redis)


@pytest.fixture
def replica(start_service, primary):
    return follow(start_service(services.Redis), primary)


@pytest.fixture
def connect():
    stores = []

    def connect(server, options=""):
        stores.append(open_store(f"{server.url}?min_replicas=1&timeout={PATIENCE}{options}"))
        return stores[-1]

    yield connect
    for store in stores:
        store.close()


def take(store):
    return store.reserve(wanted(10))


@pytest.mark.parametrize("value", ["-1", "all", "1.5", ""])
def test_a_wrong_value_is_refused(value):
    with pytest.raises(ConfigError, match="min_replicas must be a number"):
        parse(f"redis://localhost?min_replicas={value}")


@both_modes
def test_a_batch_of_any_size_waits_once(primary, replica, connect, lua):
    store = connect(primary, f"&lua={lua}")
    for size in (1, 20):  # loads the scripts
        store.enqueue([job("other") for _ in range(size)])
    for number, size in enumerate((1, 20, 4100), calls(primary, "wait") + 1):
        store.enqueue([job() for _ in range(size)])
        assert calls(primary, "wait") == number
    primary.kill()
    replica.cli("REPLICAOF", "NO", "ONE")
    assert connect(replica, f"&lua={lua}").stats(["q"])[0].ready == 4121


@both_modes
def test_nothing_is_stored_without_a_replica_and_workers_go_on(primary, connect, lua):
    store = connect(primary, f"&lua={lua}")
    assert not take(store)
    with within(0.5), pytest.raises(TransportUnavailable, match="0 of the 1 replicas"):
        store.enqueue([job()])
    with closing(open_store(f"{primary.url}?lua={lua}")) as other:
        other.enqueue([job()])
    (delivery,) = take(store)
    assert store.settle([Ack(delivery)])


@both_modes
def test_an_unconfirmed_submit_raises_and_its_repeat_adds_no_job(primary, replica, connect, lua):
    store, sealed = connect(primary, f"&lua={lua}"), job(result_ttl=0)
    store.enqueue([job("other")])
    replica.pause()
    for _ in range(2):  # the repeat writes nothing, and has to wait nevertheless
        with within(1), pytest.raises(TransportUnavailable):
            store.enqueue([sealed])
    (delivery,) = take(store)
    store.settle([Ack(delivery)])
    store.maintain()
    replica.resume()
    assert store.enqueue([sealed])[0].created
    assert not take(store)


@both_modes
@pytest.mark.parametrize("was_replicated", [False, True])
def test_a_waiting_submit_is_repeated_on_the_new_primary(
    start_service, connect, lua, was_replicated
):
    group = SwitchedRedis(start_service)
    group.add_replica(group.old).pause()
    group.add_replica(group.new)
    store, sealed = connect(group, f"&lua={lua}"), job()
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(store.enqueue, [sealed])
        wait_for(lambda: calls(group.old, "wait"))
        if was_replicated:  # as a copy: a replica would confirm the submit, and end its wait
            keys = group.old.cli("KEYS", "*").split()
            target = "127.0.0.1", group.new.port, "", 0, int(PATIENCE * 1000)
            assert group.old.cli("MIGRATE", *target, "COPY", "KEYS", *keys).strip() == "OK"
        assert not waiting.done()
        group.switch()
        assert waiting.result(PATIENCE)[0].job_id == sealed.envelope.id
    assert calls(group.new, "wait")
    assert len(take(connect(group.new, f"&lua={lua}"))) == 1


def test_a_refusal_is_raised_as_usual(primary, replica, connect):
    store = connect(primary)
    store.enqueue([job(key="k", key_ttl=60, args=Raw(b"[1]"))])
    with pytest.raises(IdempotencyConflict):
        store.enqueue([job(key="k", key_ttl=60, args=Raw(b"[2]"))])


def test_it_works_without_info_and_names_a_denied_wait(primary, replica, connect):
    store = connect(primary)
    primary.cli("ACL", "SETUSER", "default", "-info")
    store.enqueue([job()])
    primary.cli("ACL", "SETUSER", "default", "-wait")
    with pytest.raises(TransportError, match="min_replicas needs the command WAIT") as caught:
        store.enqueue([job()])
    assert not isinstance(caught.value, TransportUnavailable)


def test_async_calls_and_streams_wait_too(primary, replica):
    app = App(Config(transport=f"{primary.url}?min_replicas=1"))
    task = app.task(name="nothing")(lambda: None)

    async def submit():
        for _ in range(20):  # a loop gets its own connection after some calls
            await task.adelay()

    with closing(app), closing(Streams(app)) as streams:
        asyncio.run(submit())
        before = calls(primary, "wait")
        assert before >= 20
        streams.publish("orders", {"n": 1})
        assert calls(primary, "wait") > before
    assert replica.cli("XLEN", "orders") == "1"
