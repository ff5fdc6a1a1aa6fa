"""Middleware around submits and runs."""

import asyncio
from contextlib import asynccontextmanager, contextmanager, suppress

import pytest

from taskmq import App, Config, ConfigError, JobState, Middleware, Retry, current_task
from taskmq.errors import EncodeError
from taskmq.records import JobFilter
from taskmq.schedule import every
from taskmq.scheduler import SCHEDULE, Scheduler, Schedules
from taskmq.testing import FakeClock
from taskmq.workflow import chain

pytestmark = pytest.mark.unit


class Recorder(Middleware):
    def __init__(self, log=None, name=""):
        self.log, self.name = [] if log is None else log, name
        self.ids, self.errors = [], []

    def before_submit(self, call):
        self.log.append(f"submit{self.name}")
        return call.with_headers({"seen": True})

    def after_submit(self, call, job_id):
        self.log.append(f"stored{self.name}")
        self.ids.append(job_id)

    def on_submit_error(self, call, error):
        self.errors.append(error)

    @contextmanager
    def around_run(self, run):
        self.log.append(f"enter{self.name}")
        try:
            yield
        finally:
            self.log.append(f"exit{self.name}")

    def after_run(self, run, state):
        self.log.append(f"{state}{self.name}")
        if run.error is not None:
            self.errors.append((type(run.error), run.error.__traceback__ is not None))


class RefuseTwo(Middleware):
    def before_submit(self, call):
        if call.args == (2,):
            raise PermissionError("no twos")


def echo_app(*middleware, **options):
    app = App(
        Config(transport="memory://", eager="clock" not in options),
        middleware=middleware,
        **options,
    )
    return app, app.task(name="echo")(lambda value=None: value)


def test_the_first_middleware_is_the_outermost():
    log = []
    first = Recorder(log, "1")
    _, echo = echo_app(first, Recorder(log, "2"))
    result = echo.delay(5)
    assert (result.get(), first.ids) == (5, [result.id])
    assert " ".join(log) == (
        "submit1 submit2 stored2 stored1 enter1 enter2 exit2 exit1 SUCCEEDED2 SUCCEEDED1"
    )


def test_a_refused_call_stores_nothing_of_its_batch():
    recorder = Recorder()
    app, echo = echo_app(recorder, RefuseTwo())
    with pytest.raises(PermissionError):
        echo.submit_many([(1,), (2,)])
    assert app.transport.find(JobFilter()) == []
    assert [type(error) for error in recorder.errors] == [PermissionError] * 2


def test_a_call_that_cannot_be_stored_is_reported():
    recorder = Recorder()
    with pytest.raises(EncodeError) as caught:
        echo_app(recorder)[1].delay(object())
    assert (recorder.errors, recorder.ids) == ([caught.value], [])


def test_a_replaced_call_keeps_its_place_in_a_workflow():
    class Fresh(Middleware):
        def before_submit(self, call):
            return call.task.call(*call.args)

    _, echo = echo_app(Fresh())
    assert chain(echo.call(3), echo.partial()).submit().get() == 3


def test_jobs_added_by_a_task_pass_the_middleware():
    recorder = Recorder()
    app, echo = echo_app(recorder)
    parent = app.task(name="parent")(lambda: current_task().replace(echo.call(4)))
    assert parent.delay().get() == 4
    assert recorder.ids == [job.id for job in app.transport.find(JobFilter())]


def test_after_run_sees_each_error_with_its_traceback():
    recorder = Recorder()
    app, _ = echo_app(recorder)
    app.task(name="fail", retry=Retry(max_attempts=2))(lambda: 1 / 0).delay()
    assert [each for each in recorder.log if each.isupper()] == ["RETRYING", "FAILED"]
    assert recorder.errors == [(ZeroDivisionError, True)] * 2


def test_a_suppressed_error_and_a_failing_observer_leave_a_success():
    class Fallback(Middleware):
        def around_run(self, run):
            run.result = "fallback"
            return suppress(ZeroDivisionError)

        def after_run(self, run, state):
            raise RuntimeError("only logged")

    app, _ = echo_app(Fallback())
    assert app.task(name="fail")(lambda: 1 / 0).delay().get() == "fallback"


def test_async_middleware_runs_setup_and_teardown():
    log = []

    class Session(Middleware):
        @asynccontextmanager
        async def around_async_run(self, run):
            run.kwargs["session"] = "open"
            yield
            await asyncio.sleep(0)
            log.append(run.result)

    app, _ = echo_app(Session())

    @app.task
    async def query(session=None):
        return session

    assert (query.delay().state, log) == (JobState.SUCCEEDED, ["open"])


def test_scheduled_runs_pass_the_middleware_and_a_refused_one_is_skipped():
    recorder, clock = Recorder(), FakeClock(0.0)
    app, _ = echo_app(recorder, RefuseTwo(), clock=clock)
    app.schedule(*(every("echo", seconds=60, name=f"s{n}", args=[n]) for n in (1, 2)))
    scheduler = Scheduler(app)
    for _ in range(3):
        scheduler.step()
        clock.advance(60)
    jobs = app.transport.find(JobFilter())
    assert recorder.ids == [job.id for job in jobs]
    assert len(jobs) == len(recorder.errors) == 2
    assert all(f'"{SCHEDULE}":"s1"'.encode() in job.envelope for job in jobs)
    assert all(b'"seen":true' in job.envelope for job in jobs)
    assert Schedules(app).run("s1") == recorder.ids[-1]


def test_invalid_middleware_is_refused():
    class Awaiting(Middleware):
        async def before_run(self, run): ...

    with pytest.raises(ConfigError, match="an instance of"):
        echo_app(Recorder)
    with pytest.raises(ConfigError, match="around_async_run"):
        echo_app(Awaiting())
