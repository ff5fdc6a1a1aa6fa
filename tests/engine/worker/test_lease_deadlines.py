"""A job does not start, and a running one is told, once its lease may have ended."""

import threading
from contextlib import ExitStack

import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config, batch, current_task
from taskmq.base.clock import SystemClock, boot_time, lease_clock
from taskmq.errors import TransportUnavailable
from taskmq.testing import FakeClock
from taskmq.transport import Ack, Reservation
from taskmq.worker import Worker, WorkerHook

POOLS = ["solo", "threads", "processes", "asyncio"]
LEASE = 600.0


@pytest.fixture
def make_app(tmp_path):
    def make(pool="threads", clock=None, lease=LEASE):
        timing = {"lease": lease, "heartbeat_interval": lease / 3}
        url = f"sqlite:///{tmp_path}/jobs.db"
        config = Config(transport=url, pool=pool, concurrency=2, start_method="fork", **timing)
        return stack.enter_context(App(config, clock=clock))

    with ExitStack() as stack:
        yield make


class PauseOnce(WorkerHook):
    """Lets a whole lease pass between the first reservation and its jobs' start."""

    def __init__(self, meanwhile=lambda store: None):
        self.meanwhile = meanwhile

    def on_deliveries(self, worker, deliveries):
        if self.meanwhile is not None:
            worker.app._runtime.clock.advance(LEASE)
            self.meanwhile(worker.app.transport)
            self.meanwhile = None


def finish_elsewhere(store):
    store.deregister("paused")  # or it would get a grace period
    wanted = Reservation(queues={"default": 1}, worker="other", lease=LEASE, limit=10)
    store.settle(list(map(Ack, store.reserve(wanted))))


@pytest.mark.parametrize("pool", POOLS)
@pytest.mark.parametrize("is_batch", [False, True])
def test_a_job_that_another_worker_has_finished_does_not_start(make_app, tmp_path, pool, is_batch):
    app = make_app(pool, FakeClock())

    def touch(items):
        (tmp_path / "ran").touch()

    task = app.task(name="touch")(batch(size=2, wait=0)(touch) if is_batch else touch)
    jobs = task.submit_many([(1,), (2,)])
    Worker(app, name="paused", hook=PauseOnce(finish_elsewhere)).run_until_idle(PATIENCE)
    assert [job.state for job in jobs] == ["SUCCEEDED"] * 2
    assert not (tmp_path / "ran").exists()


@pytest.mark.parametrize("pool", POOLS)
def test_a_job_that_nobody_took_is_not_charged(make_app, pool):
    app = make_app(pool, FakeClock())
    job = app.task(name="once", ack="on_receipt")(lambda: "ran").delay()
    Worker(app, hook=PauseOnce()).run_until_idle(PATIENCE)
    assert job.get(0) == "ran"
    assert (job.record.deliveries, job.record.reclaims) == (1, 0)


def test_a_lease_counts_from_before_the_request(make_app, monkeypatch):
    app = make_app("solo", FakeClock())
    ran, exchange = [], app.transport.exchange
    job = app.task(name="note")(lambda: ran.append(1)).delay()

    def answer_late(*arguments):
        answer = exchange(*arguments)
        monkeypatch.undo()
        app._runtime.clock.advance(LEASE)
        finish_elsewhere(app.transport)
        return answer

    monkeypatch.setattr(app.transport, "exchange", answer_late)
    Worker(app, name="paused").run_until_idle(PATIENCE)
    assert (job.state, ran) == ("SUCCEEDED", [])


@pytest.mark.parametrize(
    ("ack", "state", "runs"), [("on_success", "SUCCEEDED", 2), ("on_receipt", "FAILED", 1)]
)
def test_a_task_that_returns_early_has_not_succeeded(make_app, ack, state, runs):
    app, seen = make_app("solo", FakeClock()), []

    @app.task(name="export", ack=ack)
    def export():
        if not seen:
            app._runtime.clock.advance(LEASE)
        seen.append(current_task().lease_lost)

    job = export.delay()
    Worker(app).run_until_idle(PATIENCE)
    assert (job.state, seen) == (state, [True, False][:runs])
    assert (job.record.attempt, job.record.reclaims) == (1, 0)


@pytest.mark.parametrize("pool", POOLS)
def test_a_job_is_told_while_the_store_is_unreachable(make_app, tmp_path, monkeypatch, pool):
    app = make_app(pool, lease=1.0)
    extend, cut = app.transport.extend, tmp_path / "cut"

    def extend_unless_cut(*arguments):
        if cut.exists():
            raise TransportUnavailable("no route")
        return extend(*arguments)

    @app.task(name="export")
    def export():
        context = current_task()
        cut.touch()
        wait_for(lambda: context.lease_lost, "the end of the lease")
        context.check_cancelled()
        cut.unlink()
        wait_for(lambda: not context.lease_lost, "a renewal")
        return context.cancelled

    monkeypatch.setattr(app.transport, "extend", extend_unless_cut)
    job, worker = export.delay(), Worker(app, config=app.config.replace(concurrency=1))
    thread = threading.Thread(target=worker.run)
    thread.start()
    try:
        assert job.get(PATIENCE) is False
    finally:
        worker.stop()
        thread.join(PATIENCE)
    assert job.record.deliveries == 1


def test_leases_use_the_clock_that_counts_suspension():
    clock = FakeClock()
    assert (lease_clock(SystemClock()), lease_clock(clock)) == (boot_time, clock.monotonic)
