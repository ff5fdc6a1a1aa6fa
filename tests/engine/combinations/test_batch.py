"""Batch tasks together with the engine's other features. See also worker/test_batches.py."""

import sqlite3
from contextlib import closing, contextmanager

import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config, JobState, Middleware, batch, current_batch, current_task
from taskmq.testing import FakeClock, worker_for
from taskmq.workflow import chord

LONG = 10 * PATIENCE


@pytest.fixture
def app(tmp_path):
    with closing(App(Config(transport=f"sqlite:///{tmp_path}/jobs.db"))) as made:
        yield made


def sizes_task(app):
    @app.task
    @batch(10, wait=LONG)
    def sizes(items):
        return [len(items)] * len(items)

    return sizes


def submit(task, items):
    return task.submit_many([(item,) for item in items])


def drain(app):
    with worker_for(app) as worker:
        worker.run_until_idle()


@pytest.mark.cell("batch", "transactions")
def test_a_rolled_back_call_writes_each_good_item_once(app):
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("CREATE TABLE rows (number CHECK (number <> 2))")

        class Transaction(Middleware):
            @contextmanager
            def around_run(self, run):
                with database:
                    yield

        @app.task
        @batch(10, wait=LONG)
        def insert(numbers):
            database.executemany("INSERT INTO rows VALUES (?)", [(each,) for each in numbers])

        app.add_middleware(Transaction())
        jobs = submit(insert, range(4))
        drain(app)
        assert database.execute("SELECT * FROM rows ORDER BY 1").fetchall() == [(0,), (1,), (3,)]
    assert [job.id for job in jobs if job.state is not JobState.SUCCEEDED] == [jobs[2].id]


@pytest.mark.cell("batch", "expiry")
def test_an_expired_job_is_left_out_of_its_batch():
    clock = FakeClock()
    app = App(Config(transport="memory://"), clock=clock)
    sizes = sizes_task(app)
    late, others = sizes.call(0).options(expires=60).submit(), submit(sizes, [1, 2])
    clock.advance(61)
    drain(app)
    assert (late.state, [job.get(0) for job in others]) == (JobState.EXPIRED, [2, 2])


@pytest.mark.cell("batch", "expiry")
def test_a_batch_starts_before_a_job_in_it_expires(run_worker):
    app = App(Config(transport="memory://"), clock=FakeClock())  # so a pause expires nothing
    sizes = sizes_task(app)
    jobs = app.submit_many([sizes.call(0), sizes.call(1).options(expires=0.2)])
    run_worker(app)
    assert [job.get(PATIENCE) for job in jobs] == [2, 2]


@pytest.mark.cell("batch", "replace")
@pytest.mark.parametrize("own_context", [True, False], ids=["current_batch", "current_task"])
def test_an_entry_replaces_its_own_job(app, own_context, caplog):
    @app.task
    def double(number):
        return 2 * number

    @app.task
    def total(numbers):
        return sum(numbers)

    @app.task
    @batch(10, wait=LONG)
    def route(numbers: list[int]) -> list[int]:
        jobs = current_batch() if own_context else [current_task()] * len(numbers)
        return [
            job.replace(double.call(number)) if number % 2 else number
            for number, job in zip(numbers, jobs, strict=True)
        ]

    jobs = submit(route, [1, 2, 3])
    run = chord([route.call(5), route.call(7)], total.partial()).submit(app)
    drain(app)
    assert ([job.get(0) for job in jobs], run.get(0)) == ([2, 2, 6], 24)
    with worker_for(app) as worker:
        workflows = {job.workflow for job in worker.jobs(double)}
        assert workflows == {jobs[0].id, jobs[2].id, worker.jobs(total)[0].workflow}
    assert ("use current_batch()[index].replace()" in caplog.text) != own_context


@pytest.mark.cell("batch", "replace")
def test_one_replacement_for_the_whole_call_is_refused(app):
    sizes = sizes_task(app)

    @app.task
    @batch(10, wait=LONG)
    def route(numbers):
        return current_batch()[0].replace(sizes.call(numbers))

    jobs = submit(route, [1, 2])
    drain(app)
    for job in jobs:
        assert "a list with one result or exception for each item" in job.record.failure.message


@pytest.mark.cell("batch", "replay")
def test_replayed_dead_letters_form_a_batch(app):
    is_down = True

    @app.task
    @batch(10, wait=LONG)
    def send(items):
        return [ConnectionError() if is_down else len(items) for _ in items]

    jobs = submit(send, range(3))
    drain(app)
    is_down = False
    for job in jobs[1:]:
        app.dead_letters.replay(job.id)
    drain(app)
    assert (jobs[0].state, [job.get(0) for job in jobs[1:]]) == (JobState.FAILED, [2, 2])


@pytest.mark.cell("batch", "replay")
def test_steps_in_a_batch_are_refused(app):
    @app.task
    @batch(10, wait=LONG)
    def pay(items):
        current_batch()[-1].step("charge", len, items)

    jobs = submit(pay, range(2))
    drain(app)
    for job in jobs:
        assert "a batch task cannot use steps" in job.record.failure.message


@pytest.mark.cell("batch", "publish hooks")
def test_before_submit_sees_and_changes_each_item(app):
    class Tag(Middleware):
        def before_submit(self, call):
            return call.options(headers={"tag": f"item {call.args[0]}"})

    @app.task
    @batch(10, wait=LONG)
    def tags(items):
        return [[job.headers["tag"], len(items)] for job in current_batch()]

    app.add_middleware(Tag())
    jobs = submit(tags, range(2))
    drain(app)
    assert [job.get(0) for job in jobs] == [["item 0", 2], ["item 1", 2]]


@pytest.mark.cell("batch", "health")
def test_a_worker_that_collects_a_batch_is_live_and_ready(app, run_worker):
    job = sizes_task(app).delay(1)
    worker = run_worker(app).worker
    wait_for(lambda: job.state is JobState.RUNNING)
    health = worker.health()
    assert (health.live, health.ready) == (True, True)
