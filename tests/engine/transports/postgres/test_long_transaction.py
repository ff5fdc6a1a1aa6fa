"""Claims while another session holds an old snapshot, so that dead rows cannot be vacuumed."""

from __future__ import annotations

from contextlib import closing

import psycopg
import pytest

from taskmq.jobs.envelope import Envelope, seal
from taskmq.jobs.ids import new_id
from taskmq.jobs.limits import Fair, Limit
from taskmq.records import Failure
from taskmq.testing import FakeClock
from taskmq.transport import Ack, DeadLetter, Release, Reservation
from taskmq.transports.postgres import from_url

from .catalog import ROWS_READ

DEAD_ROWS = 5500


def submit(store, count, **fields):
    ids = [new_id() for _ in range(count)]
    store.enqueue(
        [seal(Envelope(v=1, id=i, task="t", queue="q", **fields), limit=999) for i in ids]
    )
    return ids


def wanted(limit, queues=("q",)):
    return Reservation(queues=dict.fromkeys(queues, 1), worker="w", lease=60.0, limit=limit)


def ids_of(deliveries):
    return [each.job_id for each in deliveries]


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def store(postgres_url, clock):
    with closing(from_url(f"{postgres_url}?connections=1&timeout=30", clock=clock)) as store:
        yield store


@pytest.fixture
def running(store, postgres_url):
    """Deliveries whose rows in the index of ready jobs are dead, but visible to a snapshot."""
    submit(store, DEAD_ROWS)
    with psycopg.connect(postgres_url) as other:
        other.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        other.execute("SELECT 1")
        yield store.reserve(wanted(DEAD_ROWS))


def test_claims_do_not_scan_dead_rows(store, running, clock):
    normal, low = submit(store, 40), submit(store, 10, priority=-3)
    got = list(store.reserve(wanted(10)))  # the one full scan
    call = store.database.call
    call("BEGIN")  # the counters are only reset between transactions
    ((before,),) = call(ROWS_READ)
    got += store.reserve(wanted(10))
    urgent = submit(store, 5, priority=5)
    got += store.exchange([Ack(each, None) for each in got], wanted(10)).deliveries
    got += store.reserve(wanted(10, queues=("q", "empty")))
    got += store.reserve(wanted(15))
    ((after,),) = call(ROWS_READ)
    call("COMMIT")
    assert ids_of(got) == normal[:20] + urgent + normal[20:] + low
    assert 0 < after - before < DEAD_ROWS / 5


def test_jobs_behind_the_scan_start_are_not_lost(store, running, clock):
    newer = submit(store, 4)
    assert ids_of(store.reserve(wanted(1))) == newer[:1]

    answer = store.exchange([Release(running[0])], wanted(1))
    assert ids_of(answer.deliveries) == newer[1:2]
    assert answer.next_due_at == clock.now() + 1
    clock.advance(1)
    assert ids_of(store.reserve(wanted(3))) == [running[0].job_id, *newer[2:]]

    store.settle([Release(running[1])])
    assert ids_of(store.reserve(wanted(1))) == [running[1].job_id], "nothing else is ready"

    (delayed,) = submit(store, 1, eta=clock.now() + 0.5)
    assert store.exchange((), wanted(1)).next_due_at == clock.now() + 0.5
    clock.advance(0.5)
    assert ids_of(store.reserve(wanted(1))) == [delayed]


@pytest.mark.extended_cases("replay-queues0", "release-queues1")
@pytest.mark.parametrize("queues", [("q",), ("q", "empty")])
@pytest.mark.parametrize("way", ["replay", "release"])
def test_a_batch_with_room_takes_the_jobs_behind_the_scan_start(
    store, running, postgres_url, clock, queues, way
):
    newer, older = submit(store, 2), running[0]
    assert ids_of(store.reserve(wanted(1))) == newer[:1]
    with closing(from_url(postgres_url, clock=clock)) as other:
        if way == "replay":
            other.settle([DeadLetter(older, "failed", Failure(type="Error", message=""))])
            assert other.replay([older.job_id], {}) == [True]
        else:
            other.settle([Release(older)])
    assert ids_of(store.reserve(wanted(5, queues))) == [newer[1], older.job_id]


def test_a_locked_urgent_job_does_not_block_lower_priorities(store, running, postgres_url):
    (urgent,), normal = submit(store, 1, priority=5), submit(store, 2)
    with psycopg.connect(postgres_url) as other:
        other.execute("SELECT 1 FROM taskmq.jobs WHERE id = %s FOR UPDATE", (urgent,))
        assert ids_of(store.reserve(wanted(5))) == normal
    assert ids_of(store.reserve(wanted(5))) == [urgent]


@pytest.mark.parametrize(
    "fields",
    [{"limits": (Limit("concurrency", "k", 100),)}, {"fair": Fair("a")}],
    ids=["limit", "fair"],
)
def test_limits_and_fair_keys_do_not_scan_dead_rows(store, postgres_url, clock, fields):
    submit(store, DEAD_ROWS + 600, **fields)
    call = store.database.call
    held = store.reserve(wanted(100))

    def run(count, limit):
        nonlocal held
        for _ in range(count):
            held = store.exchange([Ack(each) for each in held], wanted(limit)).deliveries
            assert len(held) == limit
            clock.advance(limit // 100)  # floors move once a second

    with psycopg.connect(postgres_url) as other:
        other.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        other.execute("SELECT 1")
        run(DEAD_ROWS // 100, 100)
        clock.advance(2)
        run(3, 1)  # the full scans
        call("BEGIN")
        ((before,),) = call(ROWS_READ)
        run(3, 1)
        ((after,),) = call(ROWS_READ)
        call("COMMIT")
    assert 0 < after - before < DEAD_ROWS / 2


def test_a_limit_counts_a_job_that_starts_below_the_floor_of_its_gate(store, postgres_url, clock):
    limits = (Limit("concurrency", "k", 1),)
    (late,) = submit(store, 1, limits=limits, eta=clock.now() + 5)
    submit(store, 150, limits=limits)
    with psycopg.connect(postgres_url) as other:
        other.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        other.execute("SELECT 1")
        for _ in range(140):
            store.settle([Ack(each) for each in store.reserve(wanted(1))])
        assert store.database.call("SELECT taskmq.gate_floor('concurrency:k')")[0][0] > 1
        clock.advance(5)
        (held,) = store.reserve(wanted(5))
        assert held.job_id == late
        assert store.reserve(wanted(5)) == []
        assert len(store.exchange([Ack(held)], wanted(5)).deliveries) == 1
