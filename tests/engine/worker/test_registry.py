"""What a worker tells the registry, and how it keeps what it has."""

import threading
from collections.abc import Callable, Sequence
from typing import Any

import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config, JobState, current_task
from taskmq.events import CollectingSink, Event, QueueDepth, WorkerHeartbeat
from taskmq.testing import FakeClock
from taskmq.worker.session import CHECK_INTERVAL

Start = Callable[..., Any]


class Beats(CollectingSink):
    """An event is set at the second heartbeat."""

    def __init__(self) -> None:
        super().__init__()
        self.second = threading.Event()

    def handle(self, events: Sequence[Event]) -> None:
        super().handle(events)
        if sum(isinstance(event, WorkerHeartbeat) for event in self.events) >= 2:
            self.second.set()


def test_a_worker_is_registered_while_it_runs(run_worker: Start) -> None:
    app = App(Config(transport="memory://", concurrency=3, heartbeat_interval=7.0))
    app.task(name="b")(lambda: None)
    app.task(name="a")(lambda: None)
    running = run_worker(app, name="w1", queues=["mail"])
    (entry,) = app.transport.workers()
    assert (entry.id, entry.queues, entry.pool, entry.concurrency) == (
        "w1",
        ("mail",),
        "threads",
        3,
    )
    assert (entry.tasks, entry.heartbeat_interval) == (("a", "b"), 7.0)
    assert entry.pid > 0
    assert entry.host
    running.worker.stop()
    running.result()
    assert app.transport.workers() == []


def test_heartbeats_carry_running_and_processed_counts(run_worker: Start) -> None:
    app = App(Config(transport="memory://", heartbeat_interval=0.02))
    beats, begun, go = Beats(), threading.Event(), threading.Event()
    app.add_sink(beats)

    @app.task
    def hold() -> None:
        begun.set()
        assert go.wait(PATIENCE)

    app.task(name="quick")(lambda: None).delay()
    hold.delay()
    run_worker(app)
    assert begun.wait(PATIENCE)
    assert beats.second.wait(PATIENCE)
    wait_for(lambda: app.transport.workers()[0].running == 1)
    (entry,) = app.transport.workers()
    assert entry.heartbeat_at > entry.started_at
    go.set()
    depths = [event for event in beats.events if isinstance(event, QueueDepth)]
    assert depths[0].queue == "default"


@pytest.mark.parametrize("pool", ["threads", "solo"])
def test_a_job_longer_than_its_lease_runs_once(run_worker: Start, pool: str) -> None:
    clock, lease = FakeClock(), 0.06
    config = Config(transport="memory://", pool=pool, lease=lease, heartbeat_interval=lease)
    app = App(config, clock=clock)

    def is_renewed() -> bool:
        beats = [worker.heartbeat_at for worker in app.transport.workers()]
        return beats == [clock.now()] * 2 and job.record.lease_until == clock.now() + lease

    @app.task
    def long() -> bool:
        for _ in range(6):
            clock.advance(lease / 2)
            wait_for(is_renewed)
        return current_task().cancelled

    job = long.delay()
    run_worker(app)
    run_worker(app)  # would take it as soon as the lease ended
    assert job.get(PATIENCE) is False
    assert (job.state, job.info["deliveries"]) == (JobState.SUCCEEDED, 1)


def test_a_revocation_is_noticed_before_the_lease_is_renewed(run_worker: Start) -> None:
    app = App(Config(transport="memory://", lease=3600.0))
    begun, go = threading.Event(), threading.Event()

    @app.task
    def long() -> None:
        begun.set()
        while True:
            current_task().check_cancelled()
            go.wait(0.01)

    job = long.delay()
    run_worker(app)
    assert begun.wait(PATIENCE)
    job.revoke()
    assert job.wait(PATIENCE) == JobState.REVOKED
    assert 2 * CHECK_INTERVAL <= 1.0, "the second check finds it, and the manual promises a second"
