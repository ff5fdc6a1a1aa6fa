"""The state that the dashboard builds from events, which can be late, lost or too many."""

from itertools import permutations

import pytest

from taskmq import JobState
from taskmq.admin.history.report import Window, report_of
from taskmq.admin.worker_states import worker_row
from taskmq.records import Failure
from taskmq.testing import FakeClock
from taskmq.transport.event_source import JobEvent, WorkerEvent
from taskmq.transport.scans import JobScan
from taskmq.web.monitor import recent_jobs
from taskmq.web.monitor.state import ClusterState


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def state(clock):
    return ClusterState(clock)


def event(kind, at=1.0, job_id="a", worker="w", **fields):
    return JobEvent(kind=kind, job_id=job_id, at=at, worker=worker, **fields)


def attempts(state, clock):
    state.maintain()
    tasks = report_of(state.history, Window.of(3600, clock.now())).tasks
    return {each.task: each.attempts for each in tasks}


ONE_RETRY = (
    event("received", 1.0, task="add"),
    event("started", 2.0),
    event("retried", 3.0, failure=Failure(type="OSError")),
    event("started", 4.0, worker="other"),
    event("succeeded", 5.0, worker="other", runtime=1.0),
)


def test_every_order_of_events_gives_the_same_outcome(clock):
    for events in permutations(ONE_RETRY):
        state = ClusterState(clock)
        for each in events:
            state.add_job_event(each)
        (job,) = state.get(["a"])
        assert (job.task, job.state, job.worker) == ("add", JobState.SUCCEEDED, "other")
        assert (job.started_at, job.finished_at) == (4.0, 5.0)
        assert attempts(state, clock) == {"add": 2}


def test_an_outcome_whose_task_is_never_named_is_counted(state, clock):
    state.add_job_event(event("succeeded"))
    assert attempts(state, clock) == {}
    clock.advance(5)
    assert attempts(state, clock) == {"(unknown)": 1}


@pytest.mark.parametrize(
    ("seconds", "report"),
    [
        (60, WorkerEvent(worker="other")),
        (5, WorkerEvent(worker="w", jobs=())),
        (1, WorkerEvent(worker="w", has_stopped=True)),
        (1, WorkerEvent(worker="w", pid=2, heartbeat_interval=2.0)),
    ],
    ids=["silent", "not listed", "stopped", "restarted"],
)
def test_a_job_whose_end_is_not_reported_stops_running(state, clock, seconds, report):
    state.add_worker_event(WorkerEvent(worker="w", pid=1, heartbeat_interval=2.0))
    state.add_job_event(event("started"))
    state.maintain()
    assert len(state.running()) == 1
    clock.advance(seconds)
    state.add_worker_event(report)
    state.maintain()
    assert state.get(["a"])[0].state is JobState.UNKNOWN


def test_after_an_outage_a_due_job_is_unknown_until_its_next_event(state, clock):
    state.add_job_event(event("received", job_id="due"))
    state.add_job_event(event("received", job_id="later", visible_at=clock.now() + 60))
    state.note_outage()
    assert [job.state for job in state.get(["due", "later"])] == ["UNKNOWN", "QUEUED"]
    state.add_job_event(event("received", job_id="due"))
    assert state.get(["due"])[0].state is JobState.QUEUED


def test_a_silent_worker_is_not_shown_as_idle(state, clock):
    state.add_worker_event(WorkerEvent(worker="w", heartbeat_interval=2.0, running=0, processed=0))
    for expected in (("active", 0), ("silent", None)):
        row = worker_row(state.worker_reports()[0], clock.now())
        assert (row["state"], row["running"]) == expected
        clock.advance(5)


def test_late_events_do_not_bring_back_a_stopped_worker(state):
    state.add_worker_event(WorkerEvent(worker="w", has_stopped=True))
    state.add_job_event(event("succeeded"))
    state.add_worker_event(WorkerEvent(worker="w", queues=("celery",)))
    assert state.workers() == []
    state.add_worker_event(WorkerEvent(worker="w", heartbeat_interval=2.0))
    assert len(state.workers()) == 1


def test_successes_evict_older_jobs_but_no_failures(state):
    state.add_job_event(event("failed", job_id="failed", task="t"))
    for number in range(recent_jobs.MAX_JOBS + 5):
        state.add_job_event(event("succeeded", job_id=str(number), task="t"))
    ids = [job.id for job in state.scan(JobScan(limit=20_000)).jobs]
    assert ids == [*map(str, range(recent_jobs.MAX_JOBS + 4, 4, -1)), "failed"]


def test_long_tracebacks_are_limited_in_bytes(state):
    failure = Failure(type="ValueError", traceback="x" * 32_000)
    for number in range(1_000):
        state.add_job_event(event("failed", job_id=str(number), task="t", failure=failure))
    kept = state.scan(JobScan(limit=1_000)).jobs
    assert recent_jobs.MAX_BYTES * 0.9 < len(kept) * 32_000 <= recent_jobs.MAX_BYTES
    assert (kept[0].id, state.failures) == ("999", 1_000)
