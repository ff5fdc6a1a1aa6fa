"""Each store postpones, once, the leases that may have ended during an outage."""

import sqlite3
import threading
from contextlib import closing

import pytest
from tests.waiting import PATIENCE

from taskmq import App, Config
from taskmq.records import WorkerRecord
from taskmq.testing import FakeClock
from taskmq.transport import Ack, LeaseStatus, Reservation, Settled
from taskmq.transport.lease_grace import META_KEY, OWNER, RECONNECTED

LEASE, GRACE = 60, 20.0


class Store:
    def __init__(self, app, clock):
        self.clock, self.transport = clock, app.transport
        self._task = app.task(name="nothing")(lambda: None)

    def hold(self, worker, queue="q", meta=None):
        """A registered worker leases a new job."""
        now = self.clock.now()
        self.transport.register(
            WorkerRecord(
                id=worker,
                queues=(queue,),
                pool="threads",
                concurrency=1,
                started_at=now,
                heartbeat_at=now,
                heartbeat_interval=10,
                meta={META_KEY: GRACE} if meta is None else meta,
            )
        )
        self._task.submit(queue=queue)
        (delivery,) = self.exchange(worker, queue).deliveries
        return delivery

    def exchange(self, worker="other", queue="q"):
        wanted = Reservation(queues={queue: 1}, worker=worker, lease=LEASE, limit=5)
        return self.transport.exchange((), wanted)

    def reclaimed(self, queue="q"):
        return [each.job_id for each in self.exchange(queue=queue).deliveries]


@pytest.fixture(params=["sqlite", "redis", "redis_without_lua", "postgres"])
def store(request, tmp_path):
    url = f"sqlite:///{tmp_path}/jobs.db?busy_timeout=60"
    if request.param != "sqlite":
        url = request.getfixturevalue(f"{request.param}_url")
    clock = FakeClock()
    with App(Config(transport=url), clock=clock) as app:
        yield Store(app, clock)


@pytest.mark.parametrize("first_call", ["exchange", "maintain"])
def test_holders_renew_and_settle_after_an_outage(store, first_call):
    running, finished = store.hold("a"), store.hold("b", queue="elsewhere")
    store.clock.advance(LEASE + 10)
    if first_call == "maintain":
        assert store.transport.maintain().reclaimed == 0
    answer = store.exchange()
    assert not answer.deliveries
    assert answer.next_due_at == pytest.approx(store.clock.now() + GRACE, abs=5)
    store.clock.advance(GRACE - 1)
    assert store.reclaimed() == store.reclaimed("elsewhere") == []
    assert store.transport.extend([running], LEASE) == [LeaseStatus.HELD]
    assert store.transport.settle([Ack(finished)]) == [Settled.DONE]
    store.clock.advance(GRACE)
    assert store.reclaimed() == []
    store.clock.advance(2 * LEASE)  # a second outage
    assert store.reclaimed() == []


def test_a_lease_that_ends_just_after_the_outage_is_postponed_too(store):
    store.hold("a")
    store.clock.advance(12)
    store.hold("b")
    store.clock.advance(LEASE - 2)
    assert store.reclaimed() == []
    store.clock.advance(2)
    assert store.reclaimed() == []


def test_a_lease_that_is_found_on_time_is_reclaimed_at_once(store):
    lost = store.hold("dead")
    store.clock.advance(LEASE + 0.001)
    assert store.reclaimed() == [lost.job_id]


def test_a_reconnected_worker_postpones_a_lease_that_it_finds_on_time(store):
    lost = store.hold("dead")
    store.clock.advance(LEASE - 5)
    store.transport.acquire(RECONNECTED, OWNER, GRACE)
    store.clock.advance(5.001)
    assert store.reclaimed() == []
    store.clock.advance(GRACE - 5)
    assert store.reclaimed() == [lost.job_id]


@pytest.mark.parametrize("between_starts", [7, 3600])
def test_workers_that_crash_in_a_loop_postpone_a_lease_only_once(store, between_starts):
    lost = store.hold("dead")
    store.clock.advance(LEASE + 10)
    seen = []
    for _ in range(int(GRACE // between_starts) + 3):
        store.transport.acquire(RECONNECTED, OWNER, GRACE)
        seen.append(store.reclaimed())
        store.clock.advance(between_starts)
    assert seen[0] == []
    assert [lost.job_id] in seen


def test_holders_that_have_left_or_did_not_ask_get_no_grace_period(store):
    lost = store.hold("earlier release", meta={}), store.hold("left")
    store.transport.deregister("left")
    store.clock.advance(LEASE + 10)
    assert sorted(store.reclaimed()) == sorted(each.job_id for each in lost)


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_the_wait_for_a_locked_file_counts_as_an_outage(store, tmp_path, monkeypatch):
    held = store.hold("a")
    store.clock.advance(LEASE + 0.001)
    database, is_writing = store.transport._database, threading.Event()
    write = database.write
    monkeypatch.setattr(database, "write", lambda *args: is_writing.set() or write(*args))
    sweep = threading.Thread(target=store.exchange)
    with closing(sqlite3.connect(tmp_path / "jobs.db")) as other:
        other.execute("BEGIN IMMEDIATE")
        sweep.start()
        assert is_writing.wait(PATIENCE)
        store.clock.advance(2 * GRACE)
    sweep.join(PATIENCE)
    assert store.transport.extend([held], LEASE) == [LeaseStatus.HELD]
