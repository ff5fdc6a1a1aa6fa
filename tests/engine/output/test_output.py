"""What a task emits and what its readers get, in the test worker and in eager mode."""

import asyncio
import datetime

import msgspec
import pytest
from cryptography.fernet import Fernet
from tests.waiting import PATIENCE

from taskmq import (
    App,
    Config,
    ConfigError,
    JobState,
    RemoteError,
    ResultTimeout,
    Retry,
    Task,
    batch,
    current_task,
)
from taskmq.errors import (
    DecryptionError,
    JobRevoked,
    MessageTooLarge,
    ReleaseJob,
    UnknownJob,
)
from taskmq.testing import worker_for
from taskmq.transport.wrappers import ForwardingTransport

pytestmark = pytest.mark.unit

AT_ONCE = Retry(max_attempts=3, backoff="fixed", base=0)


def say(*values):
    for value in values:
        current_task().emit(value)


async def asay(*values):
    for value in values:
        await current_task().aemit(value)


def read(job, **options):
    return list(job.output(**options))


def aread(job, **options):
    async def collect():
        return [chunk async for chunk in job.aoutput(**options)]

    return asyncio.run(collect())


def values(chunks):
    return [chunk.value for chunk in chunks]


@pytest.mark.parametrize("reader", [read, aread])
@pytest.mark.parametrize("function", [say, asay])
@pytest.mark.parametrize("config", [{}, {"eager": True}], ids=["worker", "eager"])
def test_a_reader_continues_behind_any_cursor(app, function, reader):
    emitted = ["a", "", None, {"n": [1]}, b"\xff", datetime.date(2030, 1, 2), "x" * 70_000, "é\n"]
    job = app.task(function).delay(*emitted)
    if not app.config.eager:
        with worker_for(app) as worker:
            worker.run_until_idle()
    chunks = reader(job)
    assert values(chunks) == emitted
    assert {(chunk.run, chunk.attempt) for chunk in chunks} == {(1, 1)}
    for number, chunk in enumerate(chunks, 1):
        assert chunk.cursor.replace("-", "").isalnum()
        assert reader(app.result(job.id), after=chunk.cursor) == chunks[number:]
    assert reader(job, after="") == chunks


def test_a_chunk_has_the_value_at_the_time_of_emit(app, worker):
    @app.task
    def grow():
        items = []
        for number in range(2):
            items.append(number)
            say(items)

    job = grow.delay()
    worker.run_until_idle()
    assert values(job.output()) == [[0], [0, 1]]


def test_a_bad_cursor_is_refused(app, worker):
    task = app.task(say)
    job, other = task.delay("a"), task.delay("a")
    worker.run_until_idle()
    for text in ("7", "x-0-0", 7, "00000000-0-0\n"):
        for method in (job.output, job.aoutput):
            with pytest.raises(ConfigError, match="is not a cursor"):
                method(after=text)
    tag = read(job)[0].cursor.partition("-")[0]
    for text in (read(other)[0].cursor, f"{tag}-0-1", f"{tag}-1-0"):
        with pytest.raises(ConfigError, match=f"no position in the output of job {job.id}"):
            read(job, after=text)


def test_each_start_of_the_task_is_a_new_run(app):
    starts = []

    @app.task(name="answer", retry=AT_ONCE)
    def answer():
        context = current_task()
        starts.append(None)
        context.emit(len(starts))
        if len(starts) <= 2:
            raise ValueError("once")
        if len(starts) == 3:
            raise ReleaseJob(delay=1)
        context.step("once", say, "in a step")
        context.sleep("pause", 1)

    job = answer.delay()
    with worker_for(app, crash_at={"answer": 1}) as worker:
        worker.run_until_idle()
    with worker_for(app) as worker:
        for seconds in (app.config.lease + 1, 1, 1):
            worker.advance(seconds)
    assert [(chunk.value, chunk.run, chunk.attempt) for chunk in job.output(timeout=0)] == [
        (1, 1, 1),
        (2, 2, 1),  # after the crash
        (3, 3, 2),  # after the error
        (4, 4, 2),  # after the deferral
        ("in a step", 4, 2),
        (5, 5, 2),  # after the sleep
    ]
    assert len(job.steps.steps) == 2


def test_a_step_is_recorded_after_its_chunks(app, worker):
    @app.task
    def answer():
        context = current_task()
        for number in range(3):
            context.step("part", say, number)
            (page,) = app.transport.read_output([(context.id, 0)], 10)
            assert len(page.batches) == number + 1

    job = answer.delay()
    worker.run_until_idle()
    assert values(job.output()) == [0, 1, 2]


def test_a_chunk_tells_which_step_has_started_again(app, worker):
    def second():
        say("b", "c")
        if current_task().attempt == 1:
            raise ConnectionError

    @app.task(retry=Retry(max_attempts=2, base=0))
    def answer():
        say("<")
        current_task().step("part", say, "a")
        current_task().step("part", second)
        say(">")

    job = answer.delay()
    worker.run_until_idle()
    chunks = list(job.output())
    steps = [chunk.step for chunk in chunks]
    assert values(chunks) == ["<", "a", "b", "c", "<", "b", "c", ">"]
    assert steps == [None, steps[1], *[steps[2]] * 2, None, *[steps[2]] * 2, None]
    assert len({*steps}) == 3
    assert list(job.output(after=chunks[2].cursor)) == chunks[3:]


@pytest.mark.parametrize("count", [0, 1, 3])
def test_a_later_job_with_the_same_id_does_not_continue_the_output(app, worker, count):
    @app.task
    def answer(count, waits):
        for number in range(count):
            current_task().step("part", say, number)
        if waits:
            current_task().wait_for("go")

    job = answer.options(id="same").delay(2, waits=True)
    worker.run_until_idle()
    chunks = job.output(timeout=PATIENCE)
    cursor = next(chunks).cursor
    assert next(chunks).value == 1
    job.revoke()
    app.transport.forget(["same"])
    answer.options(id="same").delay(count, waits=False)
    worker.run_until_idle()
    with pytest.raises((UnknownJob, JobRevoked)):
        next(chunks)
    with pytest.raises(ConfigError, match="is no position"):
        next(job.output(after=cursor))


def test_the_error_of_a_job_follows_its_last_chunk(app, worker):
    @app.task
    def fail():
        say("a", "b")
        raise ValueError("no more")

    failed, revoked = fail.delay(), fail.delay()
    revoked.revoke()
    worker.run_until_idle()
    chunks = failed.output()
    assert [next(chunks).value, next(chunks).value] == ["a", "b"]
    with pytest.raises(RemoteError, match="no more"):
        next(chunks)
    with pytest.raises(JobRevoked):
        aread(revoked)


def test_an_unknown_or_forgotten_job_raises(app, worker):
    job = app.task(say).delay(*["x" * 70_000] * 3)
    worker.run_until_idle()
    cursor = read(job)[0].cursor
    job.forget()
    for handle, after in ((app.result("nobody"), None), (job, None), (job, cursor)):
        with pytest.raises(UnknownJob):
            read(handle, after=after)


def test_a_job_that_is_deleted_under_its_reader_raises(app, worker):
    @app.task
    def answer():
        say("a")
        current_task().wait_for("more")

    job = answer.delay()
    worker.run_until_idle()
    chunks = job.output(timeout=PATIENCE)
    assert next(chunks).value == "a"
    app.transport.purge("default")
    with pytest.raises(UnknownJob, match="deleted before"):
        next(chunks)


@pytest.mark.parametrize("options", [{"store_result": False}, {"result_ttl": 0}])
def test_a_job_without_a_result_keeps_its_output(app, worker, options):
    job = app.task(**options)(say).delay("a", "b")
    worker.run_until_idle()
    app.transport.maintain()
    assert values(job.output()) == ["a", "b"]
    worker.advance(601 if "result_ttl" in options else "2d")
    app.transport.maintain()
    assert job.state is JobState.UNKNOWN


def test_a_timeout_comes_after_the_stored_chunks(app, worker):
    @app.task
    def answer():
        say("a")
        current_task().wait_for("more")

    job = answer.delay()
    with pytest.raises(ResultTimeout, match="is QUEUED, and has emitted nothing for"):
        aread(job, timeout="10ms")
    worker.run_until_idle()
    chunks = job.output(timeout=0)
    assert next(chunks).value == "a"
    with pytest.raises(ResultTimeout):
        next(chunks)


@pytest.mark.parametrize("config", [{"eager": True}])
def test_eager_mode_does_not_wait_for_a_signal(app):
    @app.task
    def answer():
        say("a")
        current_task().wait_for("more")

    chunks = answer.delay().output()
    assert next(chunks).value == "a"
    with pytest.raises(ResultTimeout, match="eager mode cannot run it"):
        next(chunks)


def test_a_slow_reader_gets_more_batches_than_one_read_has(app, worker, monkeypatch):
    monkeypatch.setattr("taskmq.client.results.output_watcher.BATCHES_PER_READ", 2)
    emitted = [str(number) * 70_000 for number in range(10)]

    @app.task
    def answer():
        say(*emitted)

    job = answer.delay()
    worker.run_until_idle()
    assert values(job.output(timeout=0)) == emitted


@pytest.mark.parametrize("config", [{"max_output_bytes": 1000}])
def test_a_refused_chunk_leaves_the_others(app, worker):
    @app.task
    def answer():
        say("a" * 500)
        with pytest.raises(MessageTooLarge, match="max_output_bytes"):
            say("b" * 500)
        say("d")

    job = answer.delay()
    worker.run_until_idle()
    assert values(job.output()) == ["a" * 500, "d"]


@pytest.mark.parametrize("config", [{"max_output_bytes": 1000}])
def test_the_limit_covers_all_runs(app, worker):
    @app.task
    def answer():
        say("a" * 400)
        raise ReleaseJob(delay=0)

    job, got = answer.delay(), []
    worker.run_until_idle()
    with pytest.raises(RemoteError, match="max_output_bytes"):
        got.extend(job.output(timeout=0))
    assert [chunk.run for chunk in got] == [1, 2]


def test_a_hook_cannot_emit(app, worker, caplog):
    class Answer(Task):
        def run(self, *emitted):
            say(*emitted)

        def on_success(self, context, result):
            context.emit("late")

    task = app.register(Answer)
    jobs = [task.delay("a"), task.delay()]
    worker.run_until_idle()
    assert [values(job.output()) for job in jobs] == [["a"], []]
    assert caplog.text.count("call emit() from the task itself") >= 2


def test_a_batch_task_cannot_emit(app, worker):
    @app.task
    @batch(size=2, wait=0)
    def answer(items):
        say("a")

    job = answer.delay(1)
    worker.run_until_idle()
    with pytest.raises(RemoteError, match="a batch task cannot emit"):
        job.get(0)


def test_a_store_without_output_refuses(app):
    class WithoutOutput(ForwardingTransport):
        @property
        def capabilities(self):
            return msgspec.structs.replace(self.inner.capabilities, output=False)

    app.wrap_transport(WithoutOutput)
    job = app.task(say).delay("a")
    with worker_for(app) as worker:
        worker.run_until_idle()
    with pytest.raises(RemoteError, match="output needs a job store"):
        job.get(0)
    with pytest.raises(ConfigError, match="output needs a job store"):
        read(job)


def test_output_is_encrypted(tmp_path):
    url, keys = f"sqlite:///{tmp_path}/jobs.db", [Fernet.generate_key().decode()]
    with App(Config(transport=url, encryption_keys=keys)) as app, worker_for(app) as worker:

        @app.task(retry=AT_ONCE)
        def answer():
            say("a private answer")
            assert current_task().attempt == 2

        job = answer.delay()
        worker.run_until_idle()
        assert values(job.output()) == ["a private answer"] * 2
    assert not any(b"private" in file.read_bytes() for file in tmp_path.glob("jobs.db*"))
    with App(Config(transport=url)) as app, pytest.raises(DecryptionError):
        read(app.result(job.id))
