"""Steps while the store, the payload store or the worker fails."""

import asyncio
import sys

import pytest

from taskmq import App, Config, RemoteError, Task, current_task
from taskmq.errors import PayloadUnavailable, TransportUnavailable, WorkerLost
from taskmq.execution.executor import Executor
from taskmq.jobs.documents import DocumentChange, job_kind
from taskmq.jobs.envelope import load
from taskmq.tasks.context import TaskContext
from taskmq.testing import FakeClock, TransportWrapper
from taskmq.transport import LeaseStatus, Reservation
from taskmq.transports.memory import MemoryTransport


class Flaky(TransportWrapper):
    failures = 0

    def around(self, operation, call):
        if operation == "checkpoint" and self.failures:
            self.failures -= 1
            raise TransportUnavailable("down")
        return call()


@pytest.fixture
def app(config):
    clock = FakeClock()
    with App(Config(**config), clock=clock, transport=Flaky(MemoryTransport(clock))) as made:
        yield made


def reserve(app):
    wanted = Reservation(queues={"default": 1}, worker="other", lease=10, limit=1)
    (delivery,) = app.transport.reserve(wanted)
    return delivery


def test_a_step_is_recorded_after_a_short_outage(app, worker, effects):
    job = app.task(name="task")(lambda: current_task().step("one", effects.add, 1)).delay()
    app.transport.failures = 2
    worker.run_until_idle()
    assert (job.get(0), effects, job.record.deliveries) == (1, [1], 1)


@pytest.mark.skipif(sys.version_info < (3, 11), reason="needs asyncio.TaskGroup")
@pytest.mark.parametrize("config", [{"lease": 0.1, "heartbeat_interval": 0.1}])
def test_a_long_outage_inside_a_task_group_returns_the_job_uncounted(app, async_worker):
    @app.task
    async def task():
        async with asyncio.TaskGroup() as group:
            step = group.create_task(current_task().astep("one", lambda: 1))
        return step.result()

    job = task.delay()
    app.transport.failures = 1000
    async_worker.run_until_idle()
    assert (job.state, job.record.attempt) == ("QUEUED", 1)
    app.transport.failures = 0
    async_worker.advance(5)
    assert job.get(0) == 1


def test_a_task_left_behind_by_a_failed_run_starts_no_step(app, async_worker, effects):
    contexts = []

    @app.task
    async def task():
        contexts.append(current_task())
        await current_task().astep("fails", lambda: 1 / 0)

    task.delay()
    async_worker.run_until_idle()
    with pytest.raises(BaseException, match="has ended"):
        contexts[0].step("late", effects.add, 1)
    assert effects == []


def test_a_job_that_the_store_forgets_for_a_moment_is_not_revoked(app, worker, monkeypatch):
    """A Celery worker restores a job that Redis has lost, with the same lease."""
    job = app.task(name="task")(lambda: current_task().step("one", lambda: 1)).delay()
    answers, checkpoint = [LeaseStatus.LOST], app.transport.checkpoint
    monkeypatch.setattr(
        app.transport, "checkpoint", lambda *args: answers.pop() if answers else checkpoint(*args)
    )
    worker.advance(1)
    assert job.get(0) == 1


def test_a_wait_whose_signal_the_store_has_lost_waits_again(app, worker):
    @app.task
    def task():
        value = current_task().wait_for("go")
        current_task().sleep("pause", 10)
        return value

    job = task.delay()
    job.signal("go", "lost")
    worker.run_until_idle()
    (lost,) = [d for d in app.transport.documents(job_kind(job.id)) if d.name.startswith("signal")]
    change = DocumentChange(
        kind=lost.kind, name=lost.name, data=None, revision="2", expected=lost.revision
    )
    assert app.transport.write([change]) == [True]
    worker.advance(10)
    job.signal("go", "repeated")
    worker.run_until_idle()
    assert job.get(0) == "repeated"


@pytest.mark.parametrize("makes_progress", [True, False])
def test_on_failure_after_a_lost_process_agrees_with_the_store(app, makes_progress):
    failures = []

    class Watched(Task):
        def on_failure(self, context, error):
            failures.append(error)

    job = app.task(name="task", base=Watched, max_deliveries=2)(lambda: None).delay()
    reserve(app)
    app._runtime.clock.advance(11)
    delivery = reserve(app)
    if makes_progress:
        app.transport.checkpoint(delivery, {})
    app.transport.settle(
        [Executor(app._runtime).conclude(delivery, WorkerLost("killed"), 0).settlement]
    )
    assert (job.state, len(failures)) == (("QUEUED", 0) if makes_progress else ("FAILED", 1))


def test_progress_of_a_lost_lease_does_not_overwrite_the_successors(app):
    def context():
        delivery = reserve(app)
        return TaskContext(app, delivery, load(delivery.envelope), clock=app._runtime.clock)

    job = app.task(name="task")(lambda: None).delay()
    stale = context()
    stale.progress("STALE", 1)
    app._runtime.clock.advance(11)
    context().progress("CURRENT", 2)
    stale.progress("STALE", 3)
    assert (job.progress.state, job.progress.meta) == ("CURRENT", 2)


class TestOffloadedValues:
    LARGE = "x" * 5000

    @pytest.fixture
    def config(self, tmp_path):
        return {"payload_store": tmp_path.as_uri(), "offload_above": 100, "max_message_bytes": 2000}

    @pytest.mark.parametrize("operation", ["get", "put"])
    def test_an_outage_fails_no_job(self, app, worker, effects, monkeypatch, operation):
        def fail_once(*args):
            monkeypatch.undo()
            raise PayloadUnavailable("down")

        @app.task
        def task():
            value = current_task().step("large", effects.add, self.LARGE)
            current_task().sleep("pause", 1)
            return len(value)

        job = task.delay()
        monkeypatch.setattr(app._runtime.offload.store, operation, fail_once)
        worker.advance(1)
        assert (job.get(0), len(effects)) == (5000, 1)

    def test_a_lost_result_of_a_child_fails_its_parent(self, app, worker, monkeypatch):
        child = app.task(name="child")(lambda: self.LARGE)
        job = app.task(name="parent")(lambda: current_task().run("run", child.call())).delay()
        monkeypatch.setattr(app._runtime.offload.store, "get", lambda name: None)
        worker.run_until_idle()
        with pytest.raises(RemoteError, match="not in the payload store"):
            job.get(0)
