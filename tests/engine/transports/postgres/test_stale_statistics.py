"""Operations on a few jobs read a few rows, whatever the planner believes about the tables.

Autovacuum records an idle queue as empty, and a backlog can arrive before it runs again.
"""

from __future__ import annotations

import os
from contextlib import closing

import psycopg
import pytest

from taskmq.jobs.limits import Limit
from taskmq.records import JobFilter
from taskmq.states import JobState
from taskmq.testing.conformance.subject import FAILURE, LEASE, Subject, text
from taskmq.transport import Ack, DeadLetter, Delegate, LeaseStatus, Settled
from taskmq.transports.postgres import from_url

from .catalog import ROWS_READ, TABLES

BACKLOG = 400
"""Jobs of each kind. One full scan of a table or an index reads at least as many rows."""


def add_backlog(subject):
    def add(**fields):
        return subject.add_many(BACKLOG, queue="backlog", **fields)

    first = add(workflow="backlog")[0]
    add(after=[first])
    add(eta=subject.clock.now() + 86_400)


def never_analyzed(subject, admin, tables):
    pass


def analyzed_when_empty(subject, admin, tables):
    add_backlog(subject)
    for table in tables:
        admin.execute(f"DELETE FROM taskmq.{table}")  # noqa: S608  # our own tables
    admin.execute("VACUUM (ANALYZE, TRUNCATE false)")


def analyzed_when_all_had_succeeded(subject, admin, tables):
    subject.add_many(BACKLOG)
    subject.settle(*(Ack(each) for each in subject.reserve(BACKLOG)))
    admin.execute("VACUUM ANALYZE")


@pytest.fixture(
    scope="module", params=[never_analyzed, analyzed_when_empty, analyzed_when_all_had_succeeded]
)
def backlogged(request, postgres_server):
    name = f"statistics_{os.getpid()}"
    url = postgres_server.create_database(name)
    subject = Subject(lambda _, clock: from_url(f"{url}?connections=1&timeout=60", clock=clock), "")
    with closing(subject), psycopg.connect(url, autocommit=True) as admin:
        subject.transport.paused()  # creates the schema
        tables = [table for (table,) in admin.execute(TABLES)]
        for table in tables:
            admin.execute(f"ALTER TABLE taskmq.{table} SET (autovacuum_enabled = off)")
        request.param(subject, admin, tables)
        for _ in range(10):  # the server caches a plan for the table as it is now
            subject.transport.get(["unknown"])
        add_backlog(subject)
        yield subject
    postgres_server.drop_database(name)


def succeed(subject):
    subject.add_many(3)
    held = subject.reserve(3)
    assert subject.transport.extend(held, LEASE) == [LeaseStatus.HELD] * 3
    assert subject.transport.check(held) == [LeaseStatus.HELD] * 3
    assert subject.settle(*map(Ack, held)) == [Settled.DONE] * 3
    assert Settled.DONE not in subject.settle(*map(Ack, held))


def run_when_due(subject):
    job = subject.add(eta=subject.clock.now() + 1)
    subject.clock.advance(1)
    subject.done(Ack(subject.take(job)))


def reclaim_a_lease(subject):
    job = subject.add()
    subject.take(job)
    subject.clock.advance(LEASE + 1)
    subject.done(Ack(subject.take(job)))


def reserve_by_id(subject):
    job = subject.add(queue="backlog")
    assert subject.take(jobs=[job], queues=["backlog"]).job_id == job


def pass_on_a_result(subject):
    parent = subject.add(workflow="w", result_ttl=0)
    child = subject.add(workflow="w", after=[parent])
    subject.add(after=[parent], run_if="failed")
    subject.done(Ack(subject.take(parent), text("1")))
    delivery = subject.take(child)
    assert delivery.inputs == {parent: text("1")}
    subject.done(Ack(delivery))


def fail_and_replay_a_chain(subject):
    first = subject.add()
    last = subject.add(after=[subject.add(after=[first])])
    handler = subject.add(after=[first], run_if="failed")
    subject.done(DeadLetter(subject.take(first), "error", FAILURE))
    subject.expect(last, JobState.SKIPPED, "after the failure")
    subject.take(handler)
    subject.transport.replay([first], {})
    subject.expect(last, JobState.WAITING, "after the replay")


def revoke_and_revive_a_chain(subject):
    first = subject.add(workflow="w")
    second = subject.add(workflow="w", after=[first])
    subject.transport.revoke([first])
    assert subject.transport.unmet([second]) == [[first]]
    assert subject.transport.revive([second, first], {}) == [True, True]
    subject.take(first)


def spawn_and_delegate(subject):
    first = subject.add()
    last = subject.add(after=[first])
    second, third = subject.job(), subject.job()
    subject.done(Delegate(subject.take(first), [second], second.envelope.id))
    subject.done(Ack(subject.take(), text("2"), [third]))
    subject.done(Ack(subject.take(), text("3")))
    subject.take(last)


def run_within_a_limit(subject):
    first, second = subject.add_many(2, limits=(Limit("concurrency", "k", 1),))
    subject.done(Ack(subject.take(first)))
    subject.take(second)


def find_and_revoke(subject):
    job = subject.add(workflow="w", key="k")
    for wanted in (JobFilter(ids=(job,)), JobFilter(workflow="w")):
        assert [record.id for record in subject.transport.find(wanted)] == [job]
    subject.transport.revoke([job])
    subject.expect(job, JobState.REVOKED, "after the revocation")


def page_through_a_workflow(subject):
    pages = subject.transport.find(JobFilter(workflow="backlog", limit=10))
    pages += subject.transport.find(JobFilter(workflow="backlog", after=pages[-1].id, limit=10))
    assert len({record.id for record in pages if record.workflow == "backlog"}) == 20


def maintain(subject):
    subject.add(workflow="w", key="k", result_ttl=1)
    subject.done(Ack(subject.take()))
    subject.clock.advance(2)
    assert subject.transport.maintain().purged == 1


def retire_a_skipped_chain(subject):
    first = subject.add(result_ttl=1)
    subject.add(after=[subject.add(after=[first], result_ttl=1)], workflow="w", result_ttl=1)
    subject.transport.revoke([first])
    subject.clock.advance(2)
    assert subject.transport.maintain().purged == 3


@pytest.mark.parametrize(
    "operation",
    [
        succeed,
        run_when_due,
        reclaim_a_lease,
        reserve_by_id,
        pass_on_a_result,
        fail_and_replay_a_chain,
        revoke_and_revive_a_chain,
        spawn_and_delegate,
        run_within_a_limit,
        find_and_revoke,
        page_through_a_workflow,
        maintain,
        retire_a_skipped_chain,
    ],
)
def test_an_operation_does_not_read_the_backlog(backlogged, operation):
    call = backlogged.transport.database.call
    call("BEGIN")  # the counters are only reset between transactions
    try:
        ((before,),) = call(ROWS_READ)
        operation(backlogged)
        ((after,),) = call(ROWS_READ)
    finally:
        call("ROLLBACK")
    assert 0 < after - before < BACKLOG
