"""SQLite and Redis without Lua store a large keyed batch in slices, all or none."""

from contextlib import closing

import msgspec
import pytest
from tests.engine.transports.redis.redis_tools import job, wanted

from taskmq.errors import IdempotencyConflict, TransportUnavailable
from taskmq.jobs.limits import Unique
from taskmq.plugins import open_transport
from taskmq.records import JobFilter
from taskmq.testing import FakeClock
from taskmq.transports import _staged_batches as staging

pytestmark = pytest.mark.integration


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture(params=["sqlite", "redis.watch"])
def store(request, tmp_path, clock, monkeypatch):
    monkeypatch.setattr(f"taskmq.transports.{request.param}.transport.MAX_UNSLICED", 4)
    monkeypatch.setattr(staging, "SLICE", 4)
    is_file = request.param == "sqlite"
    url = (
        f"sqlite:///{tmp_path}/db" if is_file else request.getfixturevalue("redis_without_lua_url")
    )
    with closing(open_transport(url, clock=clock)) as opened:
        yield opened
        assert opened.documents(staging.BATCHES) + opened.documents(staging.SLICES) == []


def keyed(number, argument=0):
    return job(key=f"key-{number}", args=msgspec.Raw(b"[%d]" % argument))


def stored(store):
    return [each.id for each in store.find(JobFilter())]


def before_call(monkeypatch, owner, name, number, action):
    original, calls = getattr(owner, name), []

    def counted(*arguments):
        calls.append(None)
        if len(calls) == number:
            action()
        return original(*arguments)

    monkeypatch.setattr(owner, name, counted)


def disconnect():
    raise TransportUnavailable("gone")


def die():
    raise SystemExit


def test_a_batch_is_stored_in_order_by_several_transactions(store, monkeypatch):
    (held,) = store.enqueue([keyed(5)])
    batch = [*map(keyed, range(6)), keyed(0), *(job(unique=Unique("u")) for _ in range(3))]
    ids, seen = [each.envelope.id for each in batch], []
    before_call(monkeypatch, staging.StagedBatches, "_apply", 2, lambda: seen.extend(stored(store)))
    answers = store.enqueue(batch)
    assert seen == [held.job_id, *ids[:4]]
    assert [each.job_id for each in answers] == [*ids[:5], held.job_id, ids[0], *[ids[7]] * 3]
    assert [each.job_id for each in answers if each.created] == stored(store)[1:]


@pytest.mark.parametrize("is_stored", [True, False])
def test_a_conflict_in_the_last_slice_refuses_the_whole_batch(store, is_stored):
    other = [keyed(9, argument=1)]
    store.enqueue(other if is_stored else [])
    with pytest.raises(IdempotencyConflict, match="key-9"):
        store.enqueue([*([] if is_stored else other), *map(keyed, range(10))])
    assert len(stored(store)) == is_stored


def test_a_key_that_is_taken_after_the_commit_loses_no_job(store, monkeypatch):
    taken = [keyed(9, argument=1)]
    before_call(monkeypatch, staging.StagedBatches, "_apply", 1, lambda: store.enqueue(taken))
    assert all(each.created for each in store.enqueue(list(map(keyed, range(10)))))
    assert len(store.reserve(wanted(20))) == 11


def test_maintenance_stores_the_rest_of_a_committed_batch(store, clock, monkeypatch):
    batch = list(map(keyed, range(10)))
    before_call(monkeypatch, staging.StagedBatches, "_apply", 2, disconnect)
    with pytest.raises(TransportUnavailable, match="All of it will be stored"):
        store.enqueue(batch)
    store.maintain()
    assert len(stored(store)) == 4
    clock.advance(staging.ABANDONED_AFTER)
    store.maintain()
    assert not any(each.created for each in store.enqueue(batch))
    assert [each.envelope for each in store.reserve(wanted(20))] == [each.data for each in batch]


@pytest.mark.parametrize("interruption", [disconnect, die])
def test_an_unfinished_upload_stores_nothing(store, clock, monkeypatch, interruption):
    before_call(monkeypatch, staging, "_slice", 2, interruption)
    with pytest.raises((TransportUnavailable, SystemExit)):
        store.enqueue(list(map(keyed, range(10))))
    clock.advance(staging.UPLOAD_TTL)
    store.maintain()
    assert stored(store) == []


def test_an_upload_that_maintenance_has_discarded_cannot_be_committed(store, clock, monkeypatch):
    def stall():
        clock.advance(staging.UPLOAD_TTL)
        store.maintain()

    before_call(monkeypatch, staging, "_slice", 2, stall)
    with pytest.raises(TransportUnavailable, match="nothing was stored"):
        store.enqueue(list(map(keyed, range(10))))
    assert stored(store) == []
