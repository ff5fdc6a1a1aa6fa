"""A large batch is stored by several short scripts, and takes effect as a whole."""

import time
from types import SimpleNamespace

import msgspec
import pytest
import redis
from tests.engine.transports.redis import redis_tools

from taskmq.base import deadlines
from taskmq.codec import Payload
from taskmq.errors import IdempotencyConflict, TransportUnavailable, UnknownDependency
from taskmq.jobs.envelope import VERSION, Dependency, Envelope, seal
from taskmq.jobs.limits import Unique
from taskmq.records import JobFilter
from taskmq.testing import FakeClock
from taskmq.transport import Ack, Reservation
from taskmq.transports.redis import from_url, slices
from taskmq.transports.redis.server import Server

pytestmark = pytest.mark.integration

PARTS = [f"part-{number}" for number in range(25)]


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def store(redis_url, clock, monkeypatch):
    monkeypatch.setattr(slices, "SLICE", 4)
    made = from_url(redis_url, clock=clock)
    yield made
    made.close()


def job(name, *after):
    needs = tuple(Dependency(each, 0, collect=True) for each in after)
    fields = {"workflow": "w", "after": needs, "store_result": False, "result_ttl": 0.0}
    return seal(Envelope(v=VERSION, id=name, task="t", queue="q", **fields), 1 << 20)


def fan_in(*first):
    return [*(job(name, *first) for name in PARTS), job("body", *PARTS)]


def reserve(store):
    return store.reserve(Reservation(queues={"q": 1}, worker="w", lease=600, limit=100))


def finish(store, deliveries):
    store.settle([Ack(each, Payload("json", b"1")) for each in deliveries])


def run_to_the_end(store):
    parts = reserve(store)
    assert [each.job_id for each in parts] == PARTS
    finish(store, parts)
    (body,) = reserve(store)
    assert sorted(body.inputs) == sorted(PARTS)
    finish(store, [body])
    assert store.find(JobFilter()) == []


def before_call(monkeypatch, script, number, action):
    """Run ``action`` before the producer's ``number``-th call of a script."""
    send, calls = Server.send, []

    def counted(self, command, *values, **options):
        calls.append(command)
        if command == script and calls.count(script) == number:
            action()
        return send(self, command, *values, **options)

    monkeypatch.setattr(Server, "send", counted)


def disconnect():
    raise TransportUnavailable("the connection was reset")


def test_nothing_runs_before_the_whole_graph_is_stored(store, monkeypatch):
    seen = []
    before_call(monkeypatch, "apply_slice", 14, lambda: seen.append(list(reserve(store))))
    assert all(each.created for each in store.enqueue(fan_in()))
    assert seen == [[]]
    run_to_the_end(store)


def test_a_failed_upload_stores_nothing_and_can_be_repeated(store, redis_url, monkeypatch):
    before_call(monkeypatch, "stage", 5, disconnect)
    with pytest.raises(TransportUnavailable):
        store.enqueue(fan_in())
    assert store.find(JobFilter()) == []
    with redis.Redis.from_url(redis_url) as client:
        assert [client.ttl(key) > 0 for key in client.keys("*staged:*")] == [True]
    store.enqueue(fan_in())
    run_to_the_end(store)


def test_an_upload_that_the_server_has_lost_stores_nothing(store, redis_url, monkeypatch):
    with redis.Redis.from_url(redis_url) as client:
        before_call(monkeypatch, "stage", 5, client.flushdb)
        with pytest.raises(TransportUnavailable, match="nothing was stored"):
            store.enqueue(fan_in())
        assert client.keys("*staged*") == client.keys("*jobs") == []


@pytest.mark.parametrize("number", [2, 9, 16])
def test_a_worker_finishes_a_batch_that_a_producer_has_committed(store, clock, monkeypatch, number):
    before_call(monkeypatch, "apply_slice", number, disconnect)
    store.enqueue(fan_in())
    clock.advance(slices.ABANDONED_AFTER)
    store.maintain()
    run_to_the_end(store)


def test_a_repeated_batch_changes_nothing(store):
    store.enqueue(fan_in())
    assert not any(each.created for each in store.enqueue(fan_in()))
    run_to_the_end(store)


def test_dependencies_outside_the_batch_are_checked_and_awaited(store):
    with pytest.raises(UnknownDependency, match="waits for job first"):
        store.enqueue(fan_in("first"))
    store.enqueue([job("first")])
    store.enqueue(fan_in("first"))
    (first,) = reserve(store)
    finish(store, [first])
    run_to_the_end(store)


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_large_fan_out_reaches_every_dependent(redis_url, clock, monkeypatch, is_interrupted):
    store = from_url(redis_url, clock=clock)
    store.enqueue([job("first"), *(job(str(number), "first") for number in range(4500))])
    if is_interrupted:
        before_call(monkeypatch, "apply_slice", 3, disconnect)
    finish(store, reserve(store))
    assert store.stats(["q"])[0].ready == (2001 if is_interrupted else 4500)
    clock.advance(slices.ABANDONED_AFTER)
    store.maintain()
    last = store.reserve(Reservation(queues={"q": 1}, worker="w", lease=9, limit=1, jobs=["4499"]))
    assert last[0].inputs == {"first": Payload("json", b"1")}
    assert store.stats(["q"])[0].waiting == 0
    with redis.Redis.from_url(redis_url) as client:
        assert client.keys("*staged*") == []
    store.close()


@pytest.mark.parametrize("script", ["stage", "apply_slice"])
def test_the_publish_timeout_applies_to_each_slice(store, monkeypatch, script):
    late, seen, send = [0.0], [], Server.send
    fake_time = SimpleNamespace(monotonic=lambda: time.monotonic() + late[0])
    monkeypatch.setattr(deadlines, "time", fake_time)

    def slow(self, command, *values, **options):
        seen.append(deadlines.left(1000))
        answer = send(self, command, *values, **options)
        late[0] += 50 * (command == script)
        return answer

    monkeypatch.setattr(Server, "send", slow)
    with deadlines.within(100):
        store.enqueue(fan_in())
    assert late[0] > 100
    assert all(50 < seconds <= 100 for seconds in seen)
    run_to_the_end(store)


def keyed(number, argument=0, **fields):
    fields = {"key": f"key-{number}", "args": b"[%d]" % argument, **fields}
    return redis_tools.job(**{**fields, "args": msgspec.Raw(fields["args"])})


def ids(batch):
    return [each.envelope.id for each in batch]


def test_a_keyed_batch_is_stored_in_order_by_several_scripts(store, monkeypatch):
    (held,) = store.enqueue([keyed(20)])
    batch = [*map(keyed, range(24)), keyed(0)]
    batch += [redis_tools.job(unique=Unique("u")) for _ in range(6)]
    depths = []
    before_call(monkeypatch, "apply_slice", 3, lambda: depths.append(store.stats()[0].ready))
    answers = store.enqueue(batch)
    assert depths == [9]
    expected = [
        *ids(batch[:20]),
        held.job_id,
        *ids(batch[21:24]),
        *ids([batch[0], *[batch[25]] * 6]),
    ]
    assert [each.job_id for each in answers] == expected
    created = [each.job_id for each in answers if each.created]
    assert [each.job_id for each in reserve(store)] == [held.job_id, *created]


@pytest.mark.parametrize("is_stored", [True, False])
def test_a_conflict_in_the_last_slice_refuses_the_whole_batch(store, redis_url, is_stored):
    other = [keyed(24, argument=1)]
    store.enqueue(other if is_stored else [])
    with pytest.raises(IdempotencyConflict, match="key-24"):
        store.enqueue([*([] if is_stored else other), *map(keyed, range(25))])
    assert len(store.find(JobFilter())) == is_stored
    with redis.Redis.from_url(redis_url) as client:
        assert client.keys("*staged*") == []


def test_a_key_that_is_taken_after_the_commit_loses_no_job(store, monkeypatch):
    before_call(monkeypatch, "apply_slice", 2, lambda: store.enqueue([keyed(24, argument=1)]))
    assert all(each.created for each in store.enqueue(list(map(keyed, range(25)))))
    assert len(reserve(store)) == 26


def test_an_interrupted_keyed_batch_is_finished_and_can_be_repeated(store, clock, monkeypatch):
    (held,) = store.enqueue([keyed(24)])
    batch = list(map(keyed, range(25)))
    before_call(monkeypatch, "apply_slice", 3, disconnect)
    with pytest.raises(TransportUnavailable, match="All of it will be stored"):
        store.enqueue(batch)
    clock.advance(slices.ABANDONED_AFTER)
    store.maintain()
    assert store.stats()[0].ready == 25
    assert [each.job_id for each in store.enqueue(batch)] == [*ids(batch[:24]), held.job_id]
    assert store.stats()[0].ready == 25
