"""Ordered keys with callers' transactions, old snapshots and damaged stores."""

import sqlite3
from contextlib import ExitStack, closing

import psycopg
import pytest
import redis
from msgspec.structs import replace

from taskmq.jobs.limits import Capacity, Limit, Unique
from taskmq.plugins import open_transport
from taskmq.testing.conformance.subject import FAILURE, Subject
from taskmq.transport import Ack, DeadLetter, Defer, RetryLater
from taskmq.transports.sqlite.salvage import salvage

ORDERED = (Limit("concurrency", "account", ordered=True),)
FLOORS = "SELECT count(*) FROM taskmq.leases WHERE starts_with(name, 'taskmq:floor:order:')"


@pytest.fixture
def subject_at():
    with ExitStack() as stack:
        yield lambda url: stack.enter_context(
            closing(Subject(lambda name, clock: open_transport(url, clock=clock), "order"))
        )


@pytest.fixture
def postgres(subject_at, postgres_url):
    return subject_at(postgres_url)


@pytest.fixture
def caller(postgres_url):
    with psycopg.connect(postgres_url) as connection:
        yield connection


def add_within(subject, connection, capacity=None, **fields):
    job = replace(subject.job(limits=ORDERED, **fields), capacity=capacity)
    return subject.transport.enqueue_within([job], connection)[0].job_id


def drain(subject):
    ran, acks = [], []
    while deliveries := subject.exchange(acks, limit=9).deliveries:
        (only,) = deliveries
        ran.append(only.job_id)
        acks = [Ack(only)]
    return ran


@pytest.mark.cell("ordered", "transactions")
def test_a_late_commit_follows_the_job_that_has_started(postgres, caller):
    late = [add_within(postgres, caller, priority=n) for n in range(2)]
    started, last = postgres.add_many(2, limits=ORDERED)
    running = postgres.take(started)
    caller.commit()
    postgres.idle()
    postgres.done(RetryLater(running, 0.0, FAILURE))
    assert drain(postgres) == [started, *late, last]


@pytest.mark.parametrize("commits", [True, False])
def test_a_transaction_can_drop_the_first_job(postgres, caller, commits):
    first, second = postgres.add_many(2, limits=ORDERED)
    third = add_within(postgres, caller, Capacity(2, "drop_oldest"))
    plain = postgres.add()
    assert drain(postgres) == [plain]
    (caller.commit if commits else caller.rollback)()
    assert drain(postgres) == ([second, third] if commits else [first, second])


def test_a_call_that_is_merged_after_its_commit_gives_up_its_place(postgres, caller, postgres_url):
    with psycopg.connect(postgres_url) as other:
        add_within(postgres, other, unique=Unique("one"))
        merged = add_within(postgres, caller, unique=Unique("one"))
        other.rollback()
    target = postgres.add(limits=ORDERED, unique=Unique("one"))
    caller.commit()
    assert drain(postgres) == [target]
    assert postgres.state(merged) == "SUCCEEDED"


@pytest.mark.parametrize("expires", [False, True])
def test_calls_in_one_transaction_do_not_overtake(postgres, caller, expires):
    """A call that extends an ordered job's expiry is merged after the commit."""
    jobs = []
    for name in ("on", "on", "on", "off", "on", "on"):
        postgres.clock.advance(1)
        expires_at = postgres.clock.now() + 60 if expires else None
        jobs.append(add_within(postgres, caller, unique=Unique(name), expires_at=expires_at))
    caller.commit()
    postgres.transport.maintain()
    assert postgres.add(limits=ORDERED, unique=Unique("on")) == jobs[4]
    assert drain(postgres) == [jobs[0], jobs[3], jobs[4]]


def test_a_transaction_takes_a_unique_key_from_a_job_that_is_not_the_last(postgres, caller):
    names = ("on", "off", "on", "on", "off", "on")
    jobs = [add_within(postgres, caller, unique=Unique(name)) for name in names]
    caller.commit()
    assert jobs[3] == jobs[2]
    assert postgres.add(limits=ORDERED, unique=Unique("on")) == jobs[5]
    assert drain(postgres) == [jobs[n] for n in (0, 1, 2, 4, 5)]


def test_a_call_that_is_merged_after_its_commit_does_not_overtake(postgres, caller, postgres_url):
    with psycopg.connect(postgres_url) as other:
        first = add_within(postgres, other, unique=Unique("on"))
        between = postgres.add(limits=ORDERED)
        last = add_within(postgres, caller, unique=Unique("on"))
    caller.commit()
    assert drain(postgres) == [first, between, last]


def test_the_floor_of_a_long_key_hides_no_job(postgres, caller, postgres_url):
    dead = postgres.add(limits=ORDERED)
    postgres.done(DeadLetter(postgres.take(dead), "error", FAILURE))
    with psycopg.connect(postgres_url) as old:
        old.execute("SELECT txid_current()")  # keeps dead index entries
        late = add_within(postgres, caller, priority=-1)
        postgres.transport.revoke(postgres.add_many(150, limits=ORDERED))
        first, second = postgres.add_many(2, limits=ORDERED)
        postgres.done(Ack(postgres.take(first)))
        caller.commit()
        assert drain(postgres) == [late, second]
        assert old.execute(FLOORS).fetchone() == (1,)
        last = postgres.add(limits=ORDERED, priority=5)
        postgres.transport.replay([dead], {})
        assert drain(postgres) == [dead, last]


def test_the_first_ordered_job_can_be_rolled_back_in_an_applications_file(subject_at, tmp_path):
    with closing(sqlite3.connect(tmp_path / "shop.db")) as connection:
        connection.execute("CREATE TABLE ordered_jobs (name)")
        subject = subject_at(f"sqlite:///{tmp_path}/shop.db")
        subject.idle()
        add_within(subject, connection)
        connection.rollback()
        jobs = [add_within(subject, connection, priority=n) for n in range(3)]
        connection.commit()
    assert drain(subject) == jobs


def test_a_salvaged_file_keeps_the_order(subject_at, tmp_path):
    old = subject_at(f"sqlite:///{tmp_path}/old.db")
    jobs = old.add_many(3, limits=ORDERED)
    old.done(Defer(old.take(), 0.0, behind=True))
    old.close()
    salvage(tmp_path / "old.db", tmp_path / "new.db", clock=old.clock)
    assert drain(subject_at(f"sqlite:///{tmp_path}/new.db")) == jobs


def test_jobs_go_on_after_redis_has_evicted_their_order(subject_at, redis_url):
    subject = subject_at(redis_url)
    jobs = subject.add_many(3, limits=ORDERED)
    with redis.Redis.from_url(redis_url) as client:
        assert client.delete(*client.keys("*:ordered:*")) == 1
        assert drain(subject) == jobs
        assert client.keys("*order[-_]*") + client.keys("*first_jobs") == []
