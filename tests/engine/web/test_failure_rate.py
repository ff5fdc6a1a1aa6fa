"""The overview counts each failure once, whatever happens to dead letters and to workers."""

import pytest
from msgspec.structs import replace

from taskmq import App, Config
from taskmq.admin.history.figures import Figures
from taskmq.admin.history.periods import DAY
from taskmq.admin.history.writer import HistoryWriter
from taskmq.errors import TransportUnavailable
from taskmq.records import WorkerRecord
from taskmq.testing import FakeClock
from taskmq.transport.event_source import JobEvent, WorkerEvent
from taskmq.web.monitor import Monitor
from taskmq.web.sampler import Sampler
from taskmq.worker import Worker


class Broadcasts:
    can_broadcast = True


class Site:
    """A store, its sampler, and a monitor whose events the test supplies."""

    def __init__(self, has_events=False):
        self.clock = FakeClock()
        self.app = App(Config(transport="memory://"), clock=self.clock)
        self.monitor = Monitor(Broadcasts(), self.clock, enable_events=True) if has_events else None
        self.sampler = Sampler(self.app, self.monitor)
        if has_events:
            self.monitor._on_connected()
            self.clock.advance(5)

    def register(self, name="ours", **fields):
        now = self.clock.now()
        times = {"started_at": now, "heartbeat_at": now, "heartbeat_interval": 100}
        worker = WorkerRecord(id=name, queues=("q",), pool="solo", concurrency=1, **times)
        self.app.transport.register(replace(worker, **fields))

    def store_failures(self, count):
        writer = HistoryWriter(self.app.transport)
        writer.add(self.clock.now(), "t", "q", Figures(failed=count))
        writer.flush(self.clock.now())

    def report_failure(self, worker, pid=1):
        event = JobEvent(kind="failed", job_id="j", at=1.0, worker=worker, pid=pid, task="t")
        self.monitor.state.add_job_event(event)

    def failures_after(self, seconds):
        self.clock.advance(seconds)
        self.sampler.sample()
        return self.sampler.points(0)[-1].failures


def test_failures_count_although_their_dead_letters_and_their_worker_are_gone():
    site = Site()
    fail = site.app.task(name="fail")(lambda: 1 / 0)
    site.failures_after(0)
    jobs = [fail.delay().id for _ in range(10)]
    Worker(site.app).run_until_idle()
    assert site.app.dead_letters.purge() == len(jobs)
    assert site.failures_after(20) == 30
    assert site.sampler.points(0)[-1].throughput == 0.5
    assert site.failures_after(20) == 0


def test_the_rate_has_no_zeros_between_two_writes_or_at_midnight():
    site, rates = Site(), []
    site.clock.advance(DAY.period(site.clock.now()).end - site.clock.now() - 30)
    site.register()
    site.store_failures(1000)
    for step in range(1, 40):
        if step % 5 == 0:
            site.store_failures(50)
        rates.append(site.failures_after(2))
    assert rates[:4] == [None] * 4
    assert all(rates[4:])
    assert set(rates[12:]) == {300}


@pytest.mark.parametrize(
    "fields",
    [{"meta": {"history_interval": None}}, {"processed": 7}],
    ids=["it says so", "release 0.5.0"],
)
def test_failures_are_unknown_while_a_worker_keeps_no_history(fields):
    site = Site()
    site.register(**fields)
    assert [site.failures_after(20) for _ in range(3)] == [None] * 3


def test_a_mixed_fleet_counts_each_failure_once():
    site = Site(has_events=True)
    site.register()
    site.failures_after(0)
    site.store_failures(1)
    site.report_failure("ours")
    site.report_failure("real")
    assert site.failures_after(20) == 6


def test_a_name_changes_hands_in_a_swap_and_in_a_rollback():
    site = Site(has_events=True)
    site.report_failure("w", pid=1)
    site.register("w")
    site.report_failure("w", pid=2)
    site.app.transport.deregister("w")
    site.clock.advance(15)
    site.report_failure("w", pid=2)  # it arrives after the worker has left
    assert site.monitor.state.failures == 1
    site.report_failure("w", pid=3)
    assert site.monitor.state.failures == 2


def test_a_worker_stays_registered_while_the_store_is_unavailable(monkeypatch):
    def down():
        raise TransportUnavailable("down")

    site = Site(has_events=True)
    site.register()
    site.report_failure("ours")
    monkeypatch.setattr(site.app.transport, "workers", down)
    site.clock.advance(60)
    site.report_failure("ours")
    assert site.monitor.state.failures == 0


def test_failures_are_unknown_while_a_real_celery_worker_sends_no_task_events():
    site = Site(has_events=True)
    site.failures_after(0)
    assert site.failures_after(20) == 0
    site.monitor.state.add_worker_event(WorkerEvent(worker="real", heartbeat_interval=2.0))
    assert site.failures_after(2) is None


def test_an_idle_worker_is_silent_once_its_heartbeat_events_stop():
    site = Site(has_events=True)
    site.register()
    heartbeat = WorkerEvent(worker="ours", heartbeat_interval=2.0, processed=0)
    site.monitor.state.add_worker_event(heartbeat)
    site.clock.advance(40)
    (worker,) = site.sampler.sample().workers
    assert worker.meta["silent"]
    site.monitor._connected_at = None
    assert not site.sampler.sample().workers[0].meta
