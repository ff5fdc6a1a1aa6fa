"""``on_failure`` runs once for a job that fails outside of an attempt."""

import threading
from contextlib import contextmanager
from contextvars import ContextVar

import pytest
from tests.waiting import PATIENCE

from taskmq import App, Config, Middleware, QueueConfig
from taskmq.errors import TransportUnavailable
from taskmq.testing import FakeClock, TransportWrapper, worker_for
from taskmq.transport import Reservation
from taskmq.worker import Worker
from taskmq.workflow import chain

tenant = ContextVar("tenant", default=None)


def define(app, body=lambda upload, size=0: None, **policy):
    def on_failure(task, ctx, error):
        seen.append((ctx.id, ctx.arguments, getattr(error, "reason", type(error).__name__)))

    seen = []
    return app.task(name="convert", max_deliveries=1, on_failure=on_failure, **policy)(body), seen


def lose(app, queue="default"):
    assert app.transport.reserve(Reservation(queues={queue: 1}, worker="gone", lease=5, limit=9))
    app._runtime.clock.advance(6)


@pytest.fixture
def app():
    with App(Config(transport="memory://", park_ttl=2), clock=FakeClock()) as app:
        yield app


def test_a_lost_job(each_store):
    queues = {"default": QueueConfig(capacity=1)}
    with App(Config(transport=each_store, queues=queues), clock=FakeClock()) as app:
        task, seen = define(app)
        job = task.delay(4711, size=3)
        lose(app)
        task.submit(1, eta="1d")  # fills the queue
        for _ in range(2):
            Worker(app).run_until_idle(PATIENCE)
            assert seen == [(job.id, ([4711], {"size": 3}), "WorkerLost")]
        app.dead_letters.replay(job.id)
        lose(app)
        Worker(app).run_until_idle(PATIENCE)
        assert len(seen) == 2


def test_a_worker_without_the_task_notices_the_loss(app):
    task, seen = define(app, queue="uploads")
    job, replayed = task.delay(1), task.delay(2)
    lose(app, "uploads")
    Worker(App(Config(), transport=app.transport, clock=app._runtime.clock)).run_until_idle(
        PATIENCE
    )
    assert job.failed()
    app.dead_letters.replay(replayed.id)
    Worker(app).run_until_idle(PATIENCE)
    assert seen == [(job.id, ([1], {}), "WorkerLost")]


def test_an_outage_delays_the_hook(app):
    outages = [TransportUnavailable("the store is down")]

    class Store(TransportWrapper):
        def enqueue(self, sealed):
            if outages:
                raise outages.pop()
            return super().enqueue(sealed)

    task, seen = define(app)
    task.delay(1)
    lose(app)
    app.wrap_transport(Store)
    Worker(app).run_until_idle(PATIENCE)
    assert (len(seen), outages) == (1, [])


def test_the_hook_has_a_nodes_inputs_and_the_variables_of_middleware(app):
    class Tenants(Middleware):
        def before_submit(self, call):
            return call.with_headers({"tenant": "acme"})

        @contextmanager
        def around_run(self, run):
            token = tenant.set(run.context.headers["tenant"])
            try:
                yield
            finally:
                tenant.reset(token)

    seen = []
    app.add_middleware(Tenants())
    last = app.task(
        name="last",
        queue="last",
        max_deliveries=1,
        on_failure=lambda task, ctx, error: seen.append((ctx.arguments, tenant.get())),
    )(lambda page, width: None)
    chain(app.task(name="fetch")(lambda: "page").call(), last.partial(100)).submit()
    Worker(app, queues=["default"]).run_until_idle(PATIENCE)
    lose(app, "last")
    Worker(app).run_until_idle(PATIENCE)
    assert seen == [((["page", 100], {}), "acme")]


def test_a_job_that_never_starts_fails_or_expires(app):
    task, seen = define(app)
    job = app.call("convert", 1, 2, 3).submit()
    task.submit(1, expires=-1)
    with worker_for(app) as worker:
        worker.advance(10)
    assert seen == [(job.id, ([1, 2, 3], {}), "arguments_do_not_fit")]


def test_an_at_most_once_job_that_a_shutdown_interrupts(run_worker):
    started, done = threading.Event(), threading.Event()
    with App(Config(transport="memory://")) as app:
        task, seen = define(app, lambda: (started.set(), done.wait(PATIENCE)), ack="on_receipt")
        job, running = task.delay(), run_worker(app)
        assert started.wait(PATIENCE)
        running.end()
        running.worker.hand_over()
        done.set()
        Worker(app).run_until_idle(PATIENCE)
        assert seen == [(job.id, ([], {}), "WorkerLost")]
