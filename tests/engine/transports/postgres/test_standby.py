"""One job wakes about one worker, and no job waits because that worker has gone."""

import threading
from collections import Counter
from contextlib import ExitStack, closing

import psycopg
import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq.base.clock import SystemClock
from taskmq.transport import Ack, WorkerQueues
from taskmq.transports.postgres import from_url, standby

from .jobs import ids_of, job, wanted

SLOTS = 8
HELD = """
SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND objid::int < 0 AND objid::int & 15 {} 8
AND mode = 'ExclusiveLock'
AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
"""


class Worker(threading.Thread):
    """Reserves when it is woken, until it has `room` jobs. With `has_timer`, it also waits for the
    deadline that its last exchange reported, as a real worker does."""

    def __init__(self, store, room, has_timer):
        super().__init__(daemon=True)
        self.store, self.room, self.held, self.exchanges = store, room, [], 0
        self.listener = store.listen(WorkerQueues(["q"]))
        self.has_timer, self.is_stopped = has_timer, False
        self.start()

    def run(self):
        while len(self.held) < self.room and not self.is_stopped:
            self.listener.clear()
            answer = self.store.exchange((), wanted(self.room - len(self.held)))
            self.held += answer.deliveries
            self.exchanges += 1
            if len(self.held) < self.room and not self.is_stopped:
                due_at = answer.next_due_at if self.has_timer else None
                self.listener.wait(due_at and max(0.0, due_at - SystemClock().now()))

    def stop(self):
        self.is_stopped = True
        self.listener.wake()
        self.join(PATIENCE)


@pytest.fixture
def open_store(postgres_url):
    with ExitStack() as stack:
        yield lambda: stack.enter_context(
            closing(from_url(f"{postgres_url}?timeout=60", clock=SystemClock()))
        )


@pytest.fixture
def store(open_store):
    store = open_store()
    store.database.prepare()
    return store


@pytest.fixture
def start(open_store, store):
    """Starts workers. They poll only for a reason, so a lost wake-up makes a test hang."""
    workers = []

    def start(count, room=1000, has_timer=False):
        new = [Worker(open_store(), room, has_timer) for _ in range(count)]
        workers.extend(new)
        wait_for(lambda: all(each.exchanges for each in new))
        return new

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(standby, "CHECK_INTERVAL", 3600.0)
        patch.setattr(standby, "SPARE_INTERVAL", 3600.0)
        yield start
        for worker in workers:
            worker.stop()


def holders(store):
    return [pid for (pid,) in store.database.call(HELD.format("<"))]


def pollers(store):
    return store.database.call(HELD.format("="))


def await_jobs(workers, stored):
    wait_for(lambda: {*ids_of(stored)} <= {each.job_id for one in workers for each in one.held})


def test_a_job_wakes_one_worker_of_many(start, store, monkeypatch):
    monkeypatch.setattr(standby, "CHECK_DELAYS", (0.0, 3600.0, 3600.0))
    monkeypatch.setattr(standby, "BUSY_AFTER", 3600.0)
    workers = start(SLOTS + 3)
    wait_for(lambda: len(holders(store)) == SLOTS)
    before = Counter({worker: worker.exchanges for worker in workers})
    for _ in range(30):
        await_jobs(workers, store.enqueue([job()]))
    woken = Counter({worker: worker.exchanges for worker in workers}) - before
    assert woken.total() <= 30 + len(workers)  # each may still have been starting
    assert len(woken) > 1


def test_a_burst_reaches_more_idle_workers_than_there_are_slots(start, store, monkeypatch):
    monkeypatch.setattr(standby, "QUIET_AFTER", 0.0)
    workers = start(SLOTS + 3, room=1)
    await_jobs(workers, store.enqueue([job() for _ in workers]))
    wait_for(lambda: holders(store) == [])


def test_a_spare_stops_listening_under_load_and_polls(start, store, monkeypatch):
    monkeypatch.setattr(standby, "SPARE_INTERVAL", 0.05)
    monkeypatch.setattr(standby, "QUIET_AFTER", 3600.0)
    monkeypatch.setattr(standby, "BUSY_AFTER", 3600.0)
    busy = start(SLOTS)
    (spare,) = start(1)
    await_jobs([*busy, spare], store.enqueue([job(eta=1.0)]))
    state = spare.listener.standby
    wait_for(lambda: not state.needs_notifications(standby.time.monotonic()))
    assert state.is_spare
    for worker in busy:
        worker.stop()
        worker.listener.close()
    await_jobs([spare], store.enqueue([job()]))


@pytest.mark.parametrize("fate", ["stopped", "frozen", "killed"])
def test_another_worker_takes_the_job_of_one_that_is_gone(start, store, postgres_url, fate):
    with psycopg.connect(postgres_url, autocommit=True) as gone:
        if fate == "stopped":
            start(1)[0].stop()
        else:
            gone.execute("SELECT taskmq.standby('q', true, false, false, NULL, false)")
        workers = start(1)
        with psycopg.connect(postgres_url) as transaction:
            stored = store.enqueue_within([job()], transaction)  # this chooses a slot
            if fate == "killed":
                gone.close()
        await_jobs(workers, stored)
        for _ in range(6):
            await_jobs(workers, store.enqueue([job()]))


def test_a_spare_takes_a_job_when_all_holders_are_frozen(start, store, postgres_url, monkeypatch):
    monkeypatch.setattr(standby, "SPARE_INTERVAL", 0.02)
    monkeypatch.setattr(standby, "CHECK_INTERVAL", 0.1)
    with psycopg.connect(postgres_url, autocommit=True) as frozen:
        frozen.execute(
            "SELECT pg_advisory_lock(hashtext('taskmq'), taskmq.first_slot_lock('q') + slot)"
            " FROM generate_series(0, 7) AS slot"
        )
        await_jobs(start(1), store.enqueue([job()]))


def test_a_delayed_job_is_run_although_the_woken_worker_has_become_busy(start, store):
    """If the other worker takes the second job, the woken one waits for the first by itself."""
    workers = start(2, room=1, has_timer=True)
    stored = store.enqueue([job(eta=SystemClock().now() + 0.3)]) + store.enqueue([job()])
    await_jobs(workers, stored)


@pytest.mark.parametrize("is_worker", [True, False])
def test_a_transaction_that_saw_no_listener_is_noticed(start, store, postgres_url, is_worker):
    with psycopg.connect(postgres_url) as transaction:
        stored = store.enqueue_within([job()], transaction)
        workers = start(1) if is_worker else []
        listener = None if is_worker else store.listen(["q"])
    if is_worker:
        await_jobs(workers, stored)
    else:
        wait_for(lambda: listener.silent_pause is None)
        assert listener.wait(0)


def test_concurrent_transactions_stop_notifying(start, store, postgres_url, monkeypatch):
    monkeypatch.setattr(standby, "POLLER_IDLE", 3600.0)
    monkeypatch.setattr(standby, "POLLER_TERM", 3600.0)
    monkeypatch.setattr(standby, "BUSY_AFTER", 3600.0)  # writers contend only if a slot is held
    workers = start(2)
    wait_for(lambda: len(holders(store)) == 2)
    with psycopg.connect(postgres_url) as one, psycopg.connect(postgres_url) as two:
        stored = store.enqueue_within([job()], one) + store.enqueue_within([job()], two)
    wait_for(lambda: pollers(store))
    await_jobs(workers, stored)
    with psycopg.connect(postgres_url, autocommit=True) as observer:
        observer.execute('LISTEN "taskmq.work"')
        with psycopg.connect(postgres_url) as quiet, psycopg.connect(postgres_url) as late:
            stored = store.enqueue_within([job()], quiet)
            last = store.enqueue_within([job()], late)
            quiet.commit()
            observer.execute('NOTIFY "taskmq.work", \'["job", "end", []]\'')
            senders = {each.pid for each in observer.notifies(timeout=0)}
            assert observer.info.backend_pid in senders
            assert quiet.info.backend_pid not in senders
            await_jobs(workers, stored)
            monkeypatch.setattr(standby, "POLLER_IDLE", 0.0)
            wait_for(lambda: not pollers(store))
    await_jobs(workers, last)  # it committed after the poller had stopped


def test_a_worker_without_room_leaves_and_comes_back(start, store):
    (worker,) = start(1, room=1)
    await_jobs([worker], store.enqueue([job()]))
    wait_for(lambda: holders(store) == [])
    worker.listener.clear()
    worker.store.exchange([Ack(worker.held[0])], wanted(1))
    store.enqueue([job()])
    assert worker.listener.wait(PATIENCE)


def test_a_notification_during_the_poll_that_takes_a_slot_is_not_dropped():
    spare = standby.Standby(["q"], wake=lambda: None)

    def take_slot(statement, values):
        spare.on_notification("job", "q", [3], now=1.0)
        return [(3, False, False, None, 1)]

    spare.poll(take_slot, now=1.0)
    assert spare.next_poll_at(1.0) <= 1.0


def test_a_lost_connection_takes_a_slot_again(start, store):
    workers = start(1)
    (pid,) = wait_for(lambda: holders(store))
    store.database.call("SELECT pg_terminate_backend(%s::int, 5000)", (pid,))
    wait_for(lambda: holders(store) not in ([], [pid]))
    await_jobs(workers, store.enqueue([job()]))
