"""Operations on more jobs than one slice."""

from contextlib import closing

import pytest

from taskmq.admin.control import revoke_where
from taskmq.jobs.envelope import Dependency
from taskmq.jobs.limits import Fair, Limit
from taskmq.records import Failure, JobFilter
from taskmq.testing import FakeClock
from taskmq.transport import Ack, DeadLetter
from taskmq.transports._sql_constants import SLICE
from taskmq.transports.postgres import from_url

from .catalog import ROWS_READ
from .jobs import ids_of, job, state_of, wanted

SIZE = SLICE + 300
FAILURE = Failure(type="Error", message="")
STATES = "SELECT state, count(*) FROM taskmq.jobs WHERE workflow = 'w' GROUP BY state"


@pytest.fixture
def store(postgres_url):
    with closing(from_url(f"{postgres_url}?timeout=60&connections=1", clock=FakeClock())) as store:
        yield store


def states(store):
    return dict(store.database.call(STATES))


def workflow(shape):
    """A root, its dependents, as many other members, and a handler of the last dependent."""
    member = {"workflow": "w", "fail_fast": shape == "fail_fast"}
    jobs = [job(**member)]
    for _ in range(SIZE):
        parent = jobs[-1] if shape == "chain" else jobs[0]
        jobs.append(job(after=(Dependency(parent.envelope.id),), **member))
    handler = job(after=(Dependency(jobs[-1].envelope.id),), run_if="failed", queue="handlers")
    others = [job(**member) for _ in range(SIZE)] if shape == "fail_fast" else []
    return [*jobs, *others, handler]


@pytest.mark.parametrize("shape", ["chain", "fan_out", "fail_fast"])
def test_a_large_workflow_fails_in_slices_while_other_jobs_run(store, shape):
    jobs = workflow(shape)
    store.enqueue(jobs)
    (root,) = store.reserve(wanted(1))
    other = store.enqueue([job(queue="other")])
    queues = ("q", "other")
    answer = store.exchange([DeadLetter(root, "error", FAILURE)], wanted(5, queues))
    assert ids_of(answer.deliveries) == ids_of(other)
    assert states(store)["WAITING"] == SIZE
    due_at = answer.next_due_at
    while answer.next_due_at == due_at:  # the present, on a clock that stands still
        answer = store.exchange((), wanted(5, queues))
        assert answer.deliveries == []
    revoked = {"REVOKED": SIZE} if shape == "fail_fast" else {}
    assert states(store) == {"FAILED": 1, "SKIPPED": SIZE, **revoked}
    assert state_of(store, jobs[-1]) == "QUEUED"
    assert store.paused_workflows() == []


def test_a_replay_undoes_a_failure_that_is_half_done(store):
    store.enqueue([*workflow("fan_out"), job(queue="other")])
    (root,) = store.reserve(wanted(1))
    store.exchange([DeadLetter(root, "error", FAILURE)], wanted(1, ["other"]))
    assert store.replay([root.job_id], {}) == [True]
    store.maintain()
    assert states(store) == {"QUEUED": 1, "WAITING": SIZE}


@pytest.mark.parametrize("how", ["revoke", "purge"])
def test_the_dependents_of_a_removed_root_are_skipped_when_the_call_returns(store, how):
    jobs = workflow("chain")
    store.enqueue(jobs)
    assert store.revoke(ids_of(jobs[:1])) if how == "revoke" else store.purge("q")
    assert states(store)["SKIPPED"] == SIZE


def test_a_large_batch_keeps_its_limits_and_turns_and_is_purged(store):
    limit = (Limit("concurrency", "few", 2),)
    jobs = [job(limits=limit, fair=Fair("ab"[n >= SLICE]), key=str(n)) for n in range(SIZE)]
    store.enqueue(jobs)
    first = store.reserve(wanted())
    assert ids_of(first) == ids_of([jobs[0], jobs[SLICE]])
    second = store.exchange([Ack(each) for each in first], wanted()).deliveries
    assert ids_of(second) == ids_of([jobs[1], jobs[SLICE + 1]])
    assert store.purge("q") == SIZE - 4
    assert store.enqueue([job(key="5")])[0].created


def test_revoking_a_workflow_page_by_page_reads_each_job_a_few_times(store):
    def reads(size):
        store.enqueue([job(workflow=str(size)) for _ in range(size)])
        store.database.call("BEGIN")  # the counters are only reset between transactions
        ((before,),) = store.database.call(ROWS_READ)
        assert revoke_where(store, JobFilter(workflow=str(size))) == size
        ((after,),) = store.database.call(ROWS_READ)
        store.database.call("COMMIT")
        return (after - before) / size

    assert reads(5000) < 1.2 * reads(500)
