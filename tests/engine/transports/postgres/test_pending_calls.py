"""The calls of a caller's transaction change their job once, when it commits."""

import uuid
from contextlib import closing

import psycopg
import pytest
from msgspec.structs import replace

from taskmq.jobs.envelope import load
from taskmq.jobs.limits import Capacity, Unique
from taskmq.plugins import open_transport
from taskmq.testing.conformance.subject import Subject

DEBOUNCED = Unique("shop", debounce=True)


@pytest.fixture
def subject(postgres_url):
    with closing(Subject(lambda _, clock: open_transport(postgres_url, clock=clock), "")) as opened:
        opened.idle()
        yield opened


@pytest.fixture
def caller(subject, postgres_url):
    with psycopg.connect(postgres_url) as connection:
        yield connection
        connection.commit()
        assert connection.execute("SELECT count(*) FROM taskmq.pending_calls").fetchone() == (0,)


def call(subject, connection, unique=DEBOUNCED, **fields):
    job = subject.job(unique=unique, **fields)
    return subject.transport.enqueue_within([job], connection)[0].job_id


def arguments(subject, job_id):
    return bytes(load(subject.record(job_id).envelope).args)


@pytest.mark.parametrize(
    "setting",
    ["SELECT 1", "SET CONSTRAINTS ALL IMMEDIATE", "SET session_replication_role = replica"],
)
def test_the_last_debounced_call_that_is_not_rolled_back_counts(subject, caller, setting):
    job_id, now = subject.add(unique=DEBOUNCED, args=[0]), subject.clock.now()
    caller.execute(setting)
    assert {call(subject, caller, args=[n], eta=now + n) for n in (1, 2, 3)} == {job_id}
    with caller.transaction(force_rollback=True):
        call(subject, caller, args=[4])
    subject.idle()
    caller.commit()
    call(subject, caller, args=[5])
    caller.rollback()
    assert (arguments(subject, job_id), subject.record(job_id).visible_at) == (b"[3]", now + 3)


def test_a_job_does_not_expire_while_calls_extend_it(subject, caller):
    start, jobs = subject.clock.now(), set()
    for eta in (90, 80, 85, 95):
        subject.clock.advance(20)
        window = {"eta": start + eta, "expires_at": subject.clock.now() + 30}
        jobs.add(call(subject, caller, Unique("shop"), **window))
    caller.commit()
    (record,) = map(subject.record, jobs)
    assert (record.visible_at, record.expires_at) == (start + 80, start + 110)


def test_a_job_that_the_transaction_has_dropped_stays_dead(subject, caller):
    job_id = subject.add(unique=DEBOUNCED)
    call(subject, caller)
    newer = replace(subject.job(), capacity=Capacity(1, "drop_oldest"))
    subject.transport.enqueue_within([newer], caller)
    caller.commit()
    assert subject.state(job_id) == "FAILED"


def test_the_role_that_commits_needs_no_rights(subject, caller):
    """As after a trigger of the application that runs with its owner's rights."""
    job_id, role = subject.add(unique=DEBOUNCED, args=[0]), f"guest_{uuid.uuid4().hex}"
    caller.execute(f"CREATE ROLE {role}")
    call(subject, caller, args=[1])
    caller.execute(f"SET LOCAL ROLE {role}")
    caller.commit()
    caller.execute(f"DROP ROLE {role}")
    assert arguments(subject, job_id) == b"[1]"


def test_subscribers_need_no_such_table(subject, caller):
    caller.execute("CREATE PUBLICATION everything FOR ALL TABLES")
    published = {name for (name,) in caller.execute("SELECT tablename FROM pg_publication_tables")}
    caller.rollback()
    assert published & {"keys", "pending_calls"} == {"keys"}


def test_aging_goes_on_past_a_job_that_a_transaction_holds(subject, caller):
    held = subject.add(unique=Unique("shop"))
    assert call(subject, caller, Unique("shop")) == held
    subject.clock.advance(600)
    subject.take(subject.add(priority=1), aging=60)
    subject.idle(aging=60)
