"""An ending that a task has asked for happens, with or without ``raise`` and ``return``."""

import asyncio
import contextlib
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from taskmq import (
    INJECTED,
    App,
    Config,
    Middleware,
    RemoteError,
    Retry,
    batch,
    current_batch,
    current_task,
)
from taskmq.errors import RejectJob, ReleaseJob
from taskmq.testing import FakeClock, eager, worker_for
from taskmq.worker import Worker

AT_ONCE = Retry(max_attempts=3, backoff="fixed", base=0)


@pytest.fixture
def app():
    with App(Config(transport="memory://"), clock=FakeClock()) as app:
        yield app


@pytest.fixture
def seen():
    return []


@pytest.fixture
def note(app, seen):
    return app.task(name="note")(lambda value: seen.append(value) or value)


@pytest.fixture(params=["plain", "async", "asyncio pool", "eager"])
def run(request, app):
    """Runs a function of the context as a job, and returns the job."""

    def run(body):
        async def coroutine():
            return body(current_task())

        is_async = "async" in request.param
        task = app.task(name="task", retry=AT_ONCE)(
            coroutine if is_async else lambda: body(current_task())
        )
        if request.param == "eager":
            stack.enter_context(eager(app))
            return task.delay()
        job, options = task.delay(), {"pool": "asyncio"} if "pool" in request.param else {}
        with worker_for(app, **options) as worker:
            worker.advance(60)
        return job

    with contextlib.ExitStack() as stack:
        yield run


def swallowed(ctx):
    with contextlib.suppress(BaseException):
        raise ctx.retry()


def in_thread(ctx):
    with ThreadPoolExecutor() as threads:
        threads.submit(ctx.retry)


def test_a_retry_ends_the_attempt_at_once(run, seen):
    def body(ctx):
        if ctx.attempt == 1:
            ctx.retry()
        seen.append(ctx.attempt)

    assert (run(body).state, seen) == ("SUCCEEDED", [2])


@pytest.mark.parametrize("ask", [swallowed, in_thread])
def test_a_retry_that_does_not_leave_the_task_happens(run, ask):
    assert run(lambda ctx: ask(ctx) if ctx.attempt == 1 else ctx.attempt).get(0) == 2


def test_a_release_needs_no_raise(run, seen):
    def body(ctx):
        if not seen:
            ReleaseJob()
        seen.append(ctx.attempt)

    assert (run(body).state, seen) == ("SUCCEEDED", [1, 1])


def test_a_returned_rejection_fails_the_job(run):
    with pytest.raises(RemoteError, match="RejectJob: no id"):
        run(lambda ctx: RejectJob("no id")).get(0)


def test_an_error_after_a_caught_signal_is_the_outcome(run):
    with pytest.raises(RemoteError, match="ZeroDivisionError"):
        run(lambda ctx: (ReleaseJob(), 1 / 0)).get(0)


@pytest.mark.parametrize("returned", [None, "ignored"])
def test_a_replacement_needs_no_return(run, note, returned):
    assert run(lambda ctx: (ctx.replace(note.call(7)), returned)[1]).get(0) == 7


@pytest.mark.parametrize(
    ("end", "result"),
    [
        (lambda last: None, "given"),
        (lambda last: "returned", "returned"),
        (lambda last: last, "given"),
    ],
)
def test_every_extension_adds_its_calls(run, note, seen, end, result):
    def body(ctx):
        ctx.extend(note.call(1))
        return end(ctx.extend(note.call(2), result="given"))

    assert (run(body).get(0), sorted(seen)) == (result, [1, 2])


def test_middleware_hears_once_of_each_merged_call(app, run, note):
    heard = []

    class Listener(Middleware):
        def after_submit(self, call, job_id):
            heard.append(call.args)

        def on_submit_error(self, call, error):
            heard.append(error)

    app.add_middleware(Listener())
    run(lambda ctx: [ctx.extend(note.call(number)) for number in (1, 2)] and None)
    assert [each for each in heard if each != ()] == [(1,), (2,)]


@pytest.mark.parametrize("first", ["replace", "extend"])
def test_contradicting_endings_fail_the_job(run, note, seen, first):
    def body(ctx):
        getattr(ctx, first)(note.call(1))
        ctx.replace(note.call(2))

    with pytest.raises(RemoteError, match="A job has one replacement"):
        run(body).get(0)
    assert seen == []


@pytest.mark.parametrize("ask", [swallowed, in_thread])
def test_a_step_or_an_item_that_asks_for_a_retry_runs_again(run, seen, ask):
    def work(ctx, name, attempt):
        ask(ctx) if ctx.attempt == attempt else seen.append(name)

    def body(ctx):
        ctx.step("send", work, ctx, "step", 1)
        for name in ctx.iterate("rows", "ab", state={}):
            work(ctx, name, 2)

    assert (run(body).state, seen) == ("SUCCEEDED", ["step", "a", "b"])


@pytest.mark.parametrize("method", ["replace", "extend"])
@pytest.mark.parametrize("place", ["step", "item"])
def test_jobs_that_a_resumed_run_would_not_add_are_refused(run, note, method, place):
    def body(ctx):
        add = getattr(ctx, method)
        if place == "step":
            ctx.step("add", lambda: add(note.call(1)) and None)
        for number in ctx.iterate("rows", range(2), state={}):
            add(note.call(number))

    with pytest.raises(RemoteError, match=f"{place}.*Call it from the task itself"):
        run(body).get(0)


def test_an_item_may_return_a_replacement(run, note):
    def body(ctx):
        for number in ctx.iterate("rows", range(3), state={}):
            if number:
                return ctx.replace(note.call(number))
        return None

    assert run(body).get(0) == 1


def test_a_step_beside_one_that_retries_is_recorded(app, seen):
    async def ask(asked):
        if current_task().attempt == 1:
            swallowed(current_task())
        asked.set()

    async def charge(started, asked):
        started.set()
        await asked.wait()
        seen.append("charge")

    @app.task(retry=AT_ONCE)
    async def task():
        ctx, started, asked = current_task(), asyncio.Event(), asyncio.Event()
        first = asyncio.ensure_future(ctx.astep("charge", charge, started, asked))
        await started.wait() if ctx.attempt == 1 else await first
        await asyncio.gather(first, ctx.astep("ask", ask, asked), return_exceptions=True)
        return ctx.attempt

    job = task.delay()
    Worker(app).run_until_idle(60)
    assert (job.get(0), seen) == (2, ["charge"])


@pytest.mark.skipif(sys.version_info < (3, 11), reason="needs TaskGroup")
def test_a_signal_from_a_task_group_applies(app):
    async def refuse():
        raise RejectJob("no id")

    @app.task(retry=AT_ONCE)
    async def task():
        async with asyncio.TaskGroup() as group:
            group.create_task(refuse())

    job = task.delay()
    Worker(app).run_until_idle(60)
    assert (job.state, job.record.attempt) == ("FAILED", 1)


def test_an_injected_transaction_sees_a_swallowed_retry(app, seen):
    class Sessions(Middleware):
        def injects(self, task):
            return {"session"}

        def provide(self, task, stack):
            stack.push(lambda kind, *_: seen.append(kind and kind.__name__))
            return {"session": object()}

    app.add_middleware(Sessions())

    @app.task(retry=AT_ONCE)
    def task(session=INJECTED):
        if current_task().attempt == 1:
            swallowed(current_task())

    task.delay()
    Worker(app).run_until_idle(60)
    assert seen == ["RetryJob", None]


def run_batch(app, function, size=2):
    task = app.task(name="insert", retry=Retry(base=3600, jitter=False))(batch(size)(function))
    jobs = [task.delay(number) for number in range(size)]
    with worker_for(app) as worker:
        worker.advance(1)
    return jobs


@pytest.mark.parametrize(
    ("function", "states"),
    [
        (lambda rows: [0, current_task().retry()], ["SUCCEEDED", "RETRYING"]),
        (lambda rows: [0, current_batch()[1].retry()], ["SUCCEEDED", "RETRYING"]),
        (lambda rows: current_batch()[1].retry() and None, ["SUCCEEDED", "RETRYING"]),
        (lambda rows: current_task().retry() and None, ["RETRYING", "RETRYING"]),
        (lambda rows: current_task().retry() and None, ["RETRYING"]),
        (lambda rows: current_task().retry(), ["RETRYING", "RETRYING"]),
        (lambda rows: current_task().retry(), ["RETRYING"]),
        (lambda rows: RejectJob() and None if 1 in rows else None, ["SUCCEEDED", "FAILED"]),
    ],
)
def test_a_signal_in_a_batch_applies_to_the_jobs_that_it_names(app, function, states):
    assert [job.state for job in run_batch(app, function, len(states))] == states


@pytest.mark.parametrize("size", [1, 2])
def test_a_job_of_a_batch_is_replaced_without_an_entry(app, note, size):
    def insert(rows):
        current_batch()[-1].replace(note.call("replaced"))

    assert [job.get(0) for job in run_batch(app, insert, size)] == [None, "replaced"][-size:]
