"""The asyncio pool together with the engine's other features."""

import asyncio
import threading
from contextlib import closing
from contextvars import ContextVar

import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config, JobState, Middleware, QueueConfig, Retry, current_task
from taskmq.base.threads.store_threads import EXECUTOR_SIZE
from taskmq.testing import FakeClock, worker_for
from taskmq.workflow import chain, chord


@pytest.fixture
def app():
    with closing(App(Config(transport="memory://", concurrency=100), clock=FakeClock())) as made:
        yield made


def define_double(app):
    @app.task
    async def double(number):
        await asyncio.sleep(0)
        return 2 * number

    return double


def advance(app, seconds=0):
    with worker_for(app, pool="asyncio") as worker:
        worker.advance(seconds)


@pytest.mark.cell("asyncio", "retries")
def test_an_async_task_is_retried(app):
    @app.task(retry=Retry(max_attempts=3))
    async def flaky():
        await asyncio.sleep(0)
        if current_task().attempt == 1:
            raise ConnectionError
        if current_task().attempt == 2:
            raise current_task().retry(delay=5)
        return current_task().attempt

    job = flaky.delay()
    advance(app, 3600)
    assert job.get(0) == 3


@pytest.mark.cell("asyncio", "expiry")
def test_expiry_drops_a_waiting_job_and_spares_a_running_one(app):
    @app.task(expires=60)
    async def slow():
        app._runtime.clock.advance(2)
        await asyncio.sleep(0)
        return "done"

    late = slow.delay()
    app._runtime.clock.advance(60)
    running = slow.call().options(expires=1).submit()
    advance(app)
    assert (late.state, running.get(0)) == (JobState.EXPIRED, "done")


@pytest.mark.cell("asyncio", "revocation")
def test_revocation_cancels_a_job_that_waits_for_a_plain_step(app, run_worker):
    started, finish = threading.Event(), threading.Event()

    @app.task
    async def work():
        await current_task().astep("block", lambda: started.set() or finish.wait(PATIENCE))

    job = work.delay()
    run_worker(app)
    assert started.wait(PATIENCE)
    job.revoke()
    wait_for(lambda: app._runtime.clock.advance(0.1) or job.state is JobState.REVOKED)
    finish.set()


@pytest.mark.cell("asyncio", "replace")
@pytest.mark.cell("asyncio", "canvases")
def test_async_tasks_form_a_workflow_and_replace_themselves(app):
    double = define_double(app)

    @app.task
    async def total(numbers):
        await asyncio.sleep(0)
        return current_task().replace(chain(double.call(sum(numbers)), double.partial()))

    run = asyncio.run(chord([double.call(1), double.call(2)], total.partial()).asubmit(app))
    advance(app)
    assert run.get(0) == 24


@pytest.mark.cell("asyncio", "replay")
def test_plain_steps_run_once_across_a_sleep_and_a_replay(app):
    charges, errors = [], [ConnectionError()]

    @app.task
    async def order():
        ctx = current_task()
        await ctx.astep("charge", charges.append, "once")
        await ctx.asleep("pause", 60)
        if errors:
            raise errors.pop()

    job = order.delay()
    advance(app, 60)
    app.dead_letters.replay(job.id)
    advance(app)
    assert (job.state, charges) == (JobState.SUCCEEDED, ["once"])


def test_the_plain_steps_of_one_job_run_in_parallel(app):
    meeting = threading.Barrier(3, timeout=PATIENCE)

    @app.task
    async def fan_out():
        steps = [current_task().astep(name, meeting.wait) for name in "abc"]
        return sorted(await asyncio.gather(*steps))

    job = fan_out.delay()
    advance(app)
    assert job.get(0) == [0, 1, 2]


def test_submits_that_wait_for_a_full_queue_block_no_other_call():
    full = QueueConfig(capacity=1, overflow="block", block_timeout=10 * PATIENCE)
    app = App(Config(transport="memory://", queues={"default": full}))
    double = define_double(app)
    first = double.delay(0)

    async def main():
        blocked = [asyncio.ensure_future(double.adelay(1)) for _ in range(EXECUTOR_SIZE + 1)]
        await asyncio.sleep(0)
        try:
            others = asyncio.gather(first.astate(), asyncio.to_thread(int, "7"))
            return await asyncio.wait_for(others, PATIENCE)
        finally:
            while not all(each.done() for each in blocked):
                app.transport.purge("default")
                await asyncio.wait(blocked, timeout=0.01)

    assert asyncio.run(main()) == [JobState.QUEUED, 7]


@pytest.mark.cell("asyncio", "publish hooks")
def test_submit_middleware_sees_the_context_of_each_awaiting_task(app):
    tenant, double, seen = ContextVar("tenant", default=None), define_double(app), {}

    class Record(Middleware):
        def before_submit(self, call):
            if call.task is double:
                seen[call.args[0]] = tenant.get(), current_task().id

    @app.task
    async def send(number):
        tenant.set(number)
        await double.adelay(number)

    app.add_middleware(Record())
    jobs = send.submit_many([(1,), (2,)])
    advance(app)
    assert seen == {1: (1, jobs[0].id), 2: (2, jobs[1].id)}


@pytest.mark.cell("asyncio", "eager mode")
def test_eager_async_tasks_run_from_sync_code_and_from_many_coroutines():
    app = App(Config(eager=True, eager_nested=True))
    double = define_double(app)

    @app.task
    async def nested(number):
        stepped = await current_task().astep("parse", int, number)
        return await (await double.adelay(stepped)).aget(PATIENCE)

    async def main():
        jobs = await asyncio.gather(*[nested.adelay("2") for _ in range(EXECUTOR_SIZE + 1)])
        return {await job.aget(PATIENCE) for job in jobs}, nested.delay("3").get(0)

    assert nested.delay("1").get(0) == 2
    assert asyncio.run(main()) == ({4}, 6)


@pytest.mark.cell("asyncio", "health")
def test_a_blocked_event_loop_fails_the_liveness_check_until_it_continues(app, run_worker):
    started, finish = threading.Event(), threading.Event()

    @app.task
    async def block():
        started.set()
        finish.wait(PATIENCE)
        await asyncio.Event().wait()

    worker = run_worker(app).worker
    block.delay()
    assert started.wait(PATIENCE)
    blocked = "stuck: the event loop has been blocked"
    health = wait_for(lambda: blocked in (now := worker.health(0.05)).status and now)
    assert (health.live, health.ready, worker.health(10 * PATIENCE).live) == (False, False, True)
    finish.set()
    wait_for(lambda: worker.health(0.05).ready)
