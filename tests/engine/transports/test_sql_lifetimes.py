"""Retention and key lifetimes on the SQL stores, beyond what one maintenance batch can see."""

import sqlite3
from contextlib import closing

import msgspec
import psycopg
import pytest

from taskmq.jobs.limits import Unique
from taskmq.plugins import open_transport
from taskmq.records import JobFilter
from taskmq.states import JobState
from taskmq.testing.conformance.subject import Subject, text
from taskmq.transport import MAX_BATCH_BYTES, Ack, Delegate
from taskmq.transport.storage import RECHECK_AFTER
from taskmq.transports._sql_constants import MAX_UNNOTED
from taskmq.transports.sqlite import retention

TTL = RECHECK_AFTER
BATCH = 100
"""The jobs that PostgreSQL examines at once if the limit is no higher."""


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.integration)])
def url(request, tmp_path):
    if request.param == "sqlite":
        return f"sqlite:///{tmp_path}/jobs.db"
    return request.getfixturevalue("postgres_url")


@pytest.fixture
def subject(url, monkeypatch):
    monkeypatch.setattr(retention, "BATCH", BATCH)
    with closing(Subject(lambda _, clock: open_transport(url, clock=clock), "")) as subject:
        yield subject


def count(url, table):
    if url.startswith("sqlite"):
        connection = sqlite3.connect(url.removeprefix("sqlite:///"))
    else:
        connection, table = psycopg.connect(url), f"taskmq.{table}"
    with closing(connection):
        return connection.execute(f"SELECT count(*) FROM {table}").fetchone()[0]  # noqa: S608  # our own tables


def maintain_after(subject, seconds):
    """Let time pass, and return how many jobs maintenance then deletes."""
    subject.clock.advance(seconds)
    return sum(subject.transport.maintain(BATCH).purged for _ in range(8))


def succeed_all(subject):
    subject.settle(*map(Ack, subject.reserve(1000)))


def test_postponed_jobs_do_not_delay_the_deletion_of_others(subject):
    subject.add_many(3 * BATCH, workflow="w", result_ttl=TTL)
    subject.add(workflow="w", queue="idle")
    succeed_all(subject)
    subject.clock.advance(1)
    subject.add_many(2, result_ttl=TTL)
    succeed_all(subject)
    subject.clock.advance(TTL)
    assert [subject.transport.maintain(1).purged for _ in range(3)] == [1, 1, 0]


def test_a_long_skipped_chain_stays_and_goes_with_its_dead_letter(subject):
    jobs = [subject.job(result_ttl=TTL)]
    for _ in range(5 * BATCH):
        jobs.append(subject.job(after=[jobs[-1].envelope.id], result_ttl=TTL))
    subject.transport.enqueue(jobs)
    subject.dead_letter(jobs[0].envelope.id)
    assert maintain_after(subject, 2 * TTL) == 0
    subject.transport.bury([jobs[0].envelope.id])
    assert maintain_after(subject, TTL) == 5 * BATCH


@pytest.mark.parametrize("change", ["revive", "add"])
def test_a_large_workflow_that_had_ended_is_kept_when_it_goes_on(subject, url, change):
    subject.add(workflow="w", result_ttl=1)
    revoked = subject.add(workflow="w", queue="idle", result_ttl=TTL)
    subject.add_many(MAX_UNNOTED, workflow="w", result_ttl=TTL)
    subject.transport.revoke([revoked])
    succeed_all(subject)
    assert (maintain_after(subject, 1), count(url, "documents")) == (1, 1)
    if change == "revive":
        subject.transport.revive([revoked], {})
    last = revoked if change == "revive" else subject.add(workflow="w", result_ttl=TTL)
    assert maintain_after(subject, 2 * TTL) == 0
    subject.transport.revoke([last])
    assert maintain_after(subject, TTL) > MAX_UNNOTED
    assert (count(url, "jobs"), count(url, "documents")) == (0, 0)


def test_a_revived_job_ends_when_its_lost_dependency_is_past_retention(subject):
    first = subject.add(result_ttl=TTL)
    second = subject.add(after=[first], result_ttl=TTL)
    subject.transport.revoke([first])
    subject.transport.revive([second], {})
    assert maintain_after(subject, TTL) == 1
    assert subject.states(second) == [JobState.SKIPPED]


def test_a_handler_of_a_job_and_its_replacement_is_skipped_after_their_success(subject):
    first, replacement = subject.add(), subject.job()
    subject.done(Delegate(subject.take(first), [replacement], replacement.envelope.id))
    handler = subject.add(after=[first, replacement.envelope.id], run_if="failed")
    subject.succeed(replacement.envelope.id)
    assert subject.states(first, handler) == [JobState.SUCCEEDED, JobState.SKIPPED]


def is_free(subject, key):
    return subject.transport.enqueue([subject.job(key=key, queue="idle")])[0].created


def test_the_key_of_a_merged_call_follows_the_job_that_it_joined(subject, url):
    first = subject.add(unique=Unique("u"), result_ttl=0)
    subject.clock.advance(50)
    subject.transport.enqueue([subject.job(unique=Unique("u"), key="k", key_ttl=100)])
    subject.clock.advance(500)
    assert not is_free(subject, "k")
    subject.succeed(first)
    maintain_after(subject, 99)
    assert not is_free(subject, "k")
    maintain_after(subject, 1)
    assert is_free(subject, "k")
    assert count(url, "documents") == 0


@pytest.mark.parametrize("url", ["postgres"], indirect=True)
@pytest.mark.integration
def test_a_key_outlasts_its_job_while_a_transaction_holds_it(subject, url):
    first = subject.add(key="k", key_ttl=100, result_ttl=0)
    subject.clock.advance(500)
    with psycopg.connect(url) as caller:
        (answer,) = subject.transport.enqueue_within([subject.job(key="k")], caller)
        assert answer.job_id == first
        subject.succeed(first)
    assert not is_free(subject, "k")
    maintain_after(subject, 99)
    assert not is_free(subject, "k")
    subject.clock.advance(1)
    assert is_free(subject, "k")


def test_only_the_envelopes_own_field_declines_results(subject, url):
    first = subject.add()
    subject.succeed(first, "input")
    join = subject.add(after=[first], takes_results=False)
    reader = subject.add(after=[first], kwargs=msgspec.Raw(b'{"takes_results":false}'))
    inputs = {each.job_id: each.inputs or {} for each in subject.reserve(2)}
    assert inputs == {join: {}, reader: {first: text("input")}}
    assert count(url, "inputs") == 0


def test_inputs_end_a_reservation_by_id(subject):
    first = subject.add()
    readers = subject.add_many(3, after=[first])
    subject.succeed(first, "x" * (MAX_BATCH_BYTES // 2))
    answer = subject.exchange(limit=3, jobs=readers)
    assert (len(answer.deliveries), answer.next_due_at) == (2, subject.clock.now())


def test_find_leaves_out_what_is_not_wanted(subject):
    ids = subject.add_many(2, workflow="w")
    subject.succeed(ids[0], "result")
    wanted = JobFilter(ids=tuple(ids), workflow="w", with_results=False, with_envelopes=False)
    found = subject.transport.find(wanted)
    assert [(each.id, each.result, each.envelope) for each in found] == [
        (job_id, None, b"") for job_id in ids
    ]
