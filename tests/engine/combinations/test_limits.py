"""Concurrency keys, fleet rates and fair keys together with the engine's other features."""

import sqlite3
import threading
from contextlib import closing

import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config, ConfigError, JobState, Middleware, RemoteError, Retry, current_task
from taskmq.errors import ResultTimeout
from taskmq.jobs.envelope import load
from taskmq.testing import FakeClock, worker_for
from taskmq.transport import Ack, Reservation
from taskmq.workflow import chain, chord

LONG = 100_000.0


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture(params=["memory", "sqlite"])
def app(request, tmp_path, clock):
    url = "memory://" if request.param == "memory" else f"sqlite:///{tmp_path}/jobs.db"
    if request.param in ("redis", "postgres"):
        url, clock = request.getfixturevalue(f"{request.param}_url"), None
    with closing(App(Config(transport=url), clock=clock)) as made:
        yield made


@pytest.fixture
def export(app):
    @app.task(name="export", concurrency_key="{user}")
    def export(user, value=None):
        return [user, value]

    return export


def reserve(app):
    wanted = Reservation(queues={"default": 1}, worker="other", lease=LONG, limit=10)
    return app.transport.reserve(wanted)


def drain(app):
    with worker_for(app) as worker:
        worker.run_until_idle()


def check_held_until_settled(app, running, job):
    drain(app)
    assert job.record.held.running == 1
    app.transport.settle([Ack(running)])
    drain(app)
    assert job.state is JobState.SUCCEEDED


@pytest.mark.cell("limits", "transactions")
@pytest.mark.parametrize("app", ["sqlite"], indirect=True)
def test_a_job_submitted_in_a_transaction_keeps_its_limit(app, export, tmp_path):
    export.delay("ann")
    (running,) = reserve(app)
    with closing(sqlite3.connect(tmp_path / "jobs.db")) as connection:
        connection.execute("BEGIN IMMEDIATE")
        rolled_back = app.submit(export.call("ann"), connection=connection)
        connection.rollback()
        connection.execute("BEGIN IMMEDIATE")
        committed = app.submit(export.call("ann"), connection=connection)
        connection.commit()
    check_held_until_settled(app, running, committed)
    assert rolled_back.record is None


@pytest.mark.cell("limits", "retries")
def test_a_retry_frees_the_key_and_counts_against_the_rate(app, clock):
    starts, begin = [], clock.now()

    @app.task(concurrency_limit=1, rate_limit="1/m", retry=Retry(max_attempts=2))
    def call(name):
        starts.append((name, round(clock.now() - begin)))
        if (name, current_task().attempt) == ("first", 1):
            raise current_task().retry(delay=90)

    call.submit_many([("first",), ("second",)])
    with worker_for(app) as worker:
        worker.advance(600)
    assert starts == [("first", 0), ("second", 60), ("first", 120)]


@pytest.mark.cell("limits", "expiry")
def test_a_held_job_expires_and_the_next_one_takes_its_turn(app, export, clock):
    export.delay("ann")
    (running,) = reserve(app)
    late, patient = export.call("ann").options(expires=60).submit(), export.delay("ann")
    drain(app)
    clock.advance(61)
    check_held_until_settled(app, running, patient)
    assert late.state is JobState.EXPIRED


@pytest.mark.cell("limits", "revocation")
def test_a_revoked_held_job_does_not_keep_its_turn(app, export):
    export.delay("ann")
    (running,) = reserve(app)
    revoked, other = export.delay("ann"), export.delay("ann")
    drain(app)
    revoked.revoke()
    check_held_until_settled(app, running, other)
    assert revoked.state is JobState.REVOKED


@pytest.mark.cell("limits", "replace")
def test_a_replaced_job_frees_its_key_and_the_replacement_has_its_own(app, export):
    @app.task(concurrency_key="{user}")
    def forward(user, to):
        return current_task().replace(export.call(to))

    export.delay("bob")
    (running,) = reserve(app)
    same_key, other_key = forward.delay("ann", "ann"), forward.delay("ann", "bob")
    drain(app)
    assert same_key.get(0) == ["ann", None]
    assert other_key.state is not JobState.SUCCEEDED
    app.transport.settle([Ack(running)])
    drain(app)
    assert other_key.get(0) == ["bob", None]


@pytest.mark.cell("limits", "replay")
def test_a_replayed_dead_letter_keeps_its_limit(app, export):
    errors = [ValueError()]

    @app.task(concurrency_key="{user}")
    def flaky(user):
        if errors:
            raise errors.pop()

    job = flaky.delay("ann")
    drain(app)
    export.delay("ann")
    (running,) = reserve(app)
    app.dead_letters.replay(job.id)
    check_held_until_settled(app, running, job)


@pytest.mark.cell("limits", "replay")
@pytest.mark.parametrize("app", ["memory", "sqlite", "redis", "postgres"], indirect=True)
@pytest.mark.parametrize("literal", [None, "ann"], ids=["template", "literal key"])
def test_a_replay_with_other_arguments_has_their_key(app, export, literal):
    @app.task(concurrency_key="{user}")
    def strict(user):
        if user == "typo":
            raise ValueError

    job = strict.call("typo").options(concurrency_key=literal).submit()
    drain(app)
    export.delay("ann")
    (running,) = reserve(app)
    app.dead_letters.replay(job.id, args=["bob" if literal else "ann"])
    check_held_until_settled(app, running, job)


@pytest.mark.cell("limits", "replay")
def test_a_suspended_job_frees_its_key_and_needs_it_to_resume(app, export, clock):
    @app.task(concurrency_key="{user}")
    def order(user):
        child = current_task().run("child", export.call(user))
        current_task().sleep("pause", 60)
        return child

    job = order.delay("ann")
    drain(app)
    export.delay("ann")
    (running,) = reserve(app)
    clock.advance(60)
    check_held_until_settled(app, running, job)
    assert job.get(0) == ["ann", None]


@pytest.mark.cell("limits", "canvases")
def test_the_jobs_of_a_workflow_keep_their_limits(app, export):
    @app.task(concurrency_key="{user}")
    def collect(values, user):
        return len(values)

    export.delay("ann")
    (running,) = reserve(app)
    run = chord([export.call("bob"), export.call("bob")], collect.partial(user="ann")).submit(app)
    drain(app)
    assert app.transport.stats()[0].held == 1
    app.transport.settle([Ack(running)])
    drain(app)
    assert run.get(0) == 2


@pytest.mark.cell("limits", "canvases")
def test_a_key_cannot_use_the_result_of_an_earlier_job(app, export):
    with pytest.raises(ConfigError, match="the result of another job is not known yet"):
        chain(export.call("ann"), export.partial()).submit(app)


@pytest.mark.cell("limits", "publish hooks")
def test_keys_are_computed_after_before_submit(app, export):
    class Rename(Middleware):
        def before_submit(self, call):
            return export.call(call.args[0].lower()).options(fair_key="tenant")

    app.add_middleware(Rename())
    envelope = load(export.delay("ANN").record.envelope)
    assert ([limit.key for limit in envelope.limits], envelope.fair.key) == (["ann"], "tenant")


@pytest.mark.cell("limits", "eager mode")
@pytest.mark.parametrize("is_nested", [False, True])
def test_eager_mode_does_not_wait_for_a_limit(is_nested):
    app = App(Config(eager=True, eager_nested=is_nested))
    ran = []

    @app.task(rate_limit="1/h")
    def rated(number):
        ran.append(number)

    @app.task(concurrency_limit=1)
    def count_down(number):
        return number and count_down.delay(number - 1).get(PATIENCE) + 1

    for number in range(3):
        rated.delay(number)
    assert ran == [0, 1, 2]
    with pytest.raises(RemoteError, match="a task must not wait for a job with its own key"):
        count_down.delay(1).get(0)


@pytest.mark.cell("limits", "eager mode")
def test_an_eager_job_waits_for_the_thread_that_holds_its_key():
    app = App(Config(eager=True))
    started, finish = threading.Event(), threading.Event()

    @app.task(concurrency_limit=1)
    def work(number):
        started.set()
        return finish.wait(PATIENCE) and number

    holder = threading.Thread(target=work.delay, args=[1])
    holder.start()
    assert started.wait(PATIENCE)
    held = work.delay(2)
    with pytest.raises(ResultTimeout) as timeout:
        held.get(0)
    finish.set()
    assert (held.get(PATIENCE), "eager mode cannot run it" in str(timeout.value)) == (2, False)
    holder.join()


@pytest.mark.cell("limits", "health")
def test_a_worker_whose_jobs_are_all_held_is_live_and_ready(app, export, run_worker):
    export.delay("ann")
    reserve(app)
    held = export.delay("ann")
    worker = run_worker(app).worker
    wait_for(lambda: held.record.held)
    health = worker.health()
    assert (health.live, health.ready) == (True, True)


@pytest.mark.cell("ordered", "health")
def test_a_worker_whose_only_key_is_blocked_is_live_and_ready(app, run_worker):
    post = app.task(name="post", concurrency_limit=1, ordered=True)(lambda: None)
    first, held = post.call().options(eta=3600).submit(), post.delay()
    health = run_worker(app).worker.health()
    assert (held.record.held.waits_for, health.live, health.ready) == (first.id, True, True)
