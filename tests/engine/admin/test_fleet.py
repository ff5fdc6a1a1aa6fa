"""A queue's counts and state, and a job's reasons, follow from what the workers report."""

import subprocess
import sys

import pytest
from msgspec.structs import replace
from tests.engine.admin.test_diagnosis import NOW, job, told, worker

from taskmq import JobState
from taskmq.admin.applied_limits import AppliedLimit
from taskmq.admin.fleet import Fleet
from taskmq.admin.process_liveness import mark_of_this_process
from taskmq.admin.remote_workers import ObservedWorker
from taskmq.admin.worker_states import ListedJob, worker_row
from taskmq.jobs.limits import Limit
from taskmq.records import Held, QueueStats

RATE = {"task_rates": {"shop.pay": "2/m"}}


def row(*workers, is_complete=True, **counts):
    fleet = Fleet(workers, NOW, has_store=True, is_complete=is_complete)
    return fleet.row(QueueStats(queue="money", **counts))


def real_celery(*queues_of_jobs, **fields):
    known = {"queues": ("money", "mail"), "concurrency": 2, "running": len(queues_of_jobs)}
    observed = ObservedWorker(id="real", heartbeat_at=NOW, **known | fields)
    return observed.report(NOW, [ListedJob("j", "t", queue) for queue in queues_of_jobs])


def test_reserved_jobs_are_ready_and_not_running():
    meta = {"reserved": {"money": 6}, "jobs": [{"id": "J2", "queue": "money"}]}
    holder = worker(running=1, meta=meta)
    found = row(holder, running=7, ready=10)
    assert (found["running"], found["reserved"], found["ready"]) == (1, 6, 16)
    leased = job(state=JobState.RUNNING, worker="w1", lease_until=NOW + 9)
    assert list(told(leased, holder)) == ["reserved"]
    assert list(told(replace(leased, id="J2"), holder)) == ["running"]


def test_a_worker_that_reports_no_reserved_jobs_runs_at_most_its_slots():
    assert [row(worker(), running=leased)["running"] for leased in (1, 7)] == [1, 4]


@pytest.mark.parametrize(
    ("other", "running"),
    [
        (real_celery("money", "mail"), 2),
        (real_celery("(unknown)", queues=("money",)), 2),
        (real_celery("(unknown)"), None),
        (real_celery(running=None), None),
    ],
)
def test_the_jobs_of_real_celery_are_added_or_unknown(other, running):
    assert row(worker(), other, running=1)["running"] == running


def test_nothing_is_zero_while_real_celery_workers_cannot_be_heard():
    for found in (row(is_complete=False), row(real_celery("money"), is_complete=False)):
        assert (found["running"], found["workers"], found["state"]) == (None, None, "unknown")


@pytest.mark.parametrize(
    ("fields", "state", "code"),
    [
        ({"meta": {"stopping": True}}, "stopping", "worker_stopping"),
        ({"meta": {"stuck": "in a hook"}}, "stuck", "worker_stuck"),
        ({"heartbeat_at": NOW - 25}, "silent", "worker_silent"),
        ({"heartbeat_at": NOW - 60}, "no_worker", "no_worker"),
    ],
)
def test_a_queue_is_active_only_with_a_worker_that_takes_jobs(fields, state, code):
    assert row(worker(**fields), ready=1)["state"] == state
    assert "w1" in row(worker(**fields))["note"]
    assert list(told(job(), worker(**fields))) == [code]
    assert row(worker(**fields), worker(id="w2"))["state"] == "active"
    assert list(told(job(), worker(**fields), worker(id="w2"))) == ["ready"]


@pytest.mark.skipif(mark_of_this_process() is None, reason="needs /proc")
def test_a_local_worker_that_has_exited_is_stale_at_once():
    with subprocess.Popen([sys.executable, "-c", ""]) as process:
        pass
    exited = worker(pid=process.pid, process=mark_of_this_process(), running=2)
    found = worker_row(exited, NOW)
    assert (found["state"], found["running"]) == ("stale", None)
    assert (row(exited, running=2)["running"], row(exited, running=2)["ready"]) == (0, 2)
    leased = job(state=JobState.RUNNING, worker="w1", lease_until=NOW + 9)
    assert list(told(leased, exited)) == ["lease_abandoned", "worker_stale"]


def test_the_slots_of_a_stale_worker_do_not_make_reserved_jobs_run():
    stale = worker(id="old", heartbeat_at=NOW - 3600)
    assert row(stale, worker(meta={"reserved": {"money": 4}}), running=4)["running"] == 0


def test_a_rate_is_named_unless_another_worker_has_none():
    text = "it waits for its turn: the rate limit of task shop.pay is 2/m per worker, on w1"
    assert told(job(), worker(meta=RATE)) == {"worker_rate": text}
    assert list(told(job(), worker(meta=RATE), worker(id="w2"))) == ["ready"]
    assert "worker_rate" in told(job(), real_celery(tasks={"shop.pay": "2/m"}))


def test_real_celery_does_not_take_a_stored_job():
    assert list(told(job(), real_celery())) == ["ready"]
    assert list(told(job(worker="w1"), real_celery())) == ["no_worker"]


def test_a_dead_letter_that_blocks_a_key_is_named():
    limit = Limit("concurrency", "k", ordered=True, hold=True)
    held = job(held=Held(limit=limit, waits_for="J0"))
    limits = [AppliedLimit(gate=limit.gate, shown=limit)]
    for state, codes in ((JobState.FAILED, ["held", "key_blocked"]), (JobState.RUNNING, ["held"])):
        first = {"J0": job(id="J0", state=state)}
        assert list(told(held, worker(), limits=limits, dependencies=first)) == codes


def test_a_job_in_a_backlog_is_not_promised_the_next_slot():
    queues = [QueueStats(queue="money", ready=90, ready_by_priority={0: 90})]
    found = told(job(), worker(), queues=queues)
    assert (found["ready"], list(found)) == ("it is ready", ["ready", "in_line"])


def test_unreadable_details_count_as_absent():
    assert row(worker(meta={"reserved": "many"}))["state"] == "active"
