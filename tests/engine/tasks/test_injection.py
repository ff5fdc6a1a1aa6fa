"""Injected parameters: callers do not pass them, and middleware supplies them."""

import datetime
from contextlib import contextmanager

import pytest

from taskmq import INJECTED, App, Config, ConfigError, Middleware, RemoteError
from taskmq.worker import Worker

pytestmark = pytest.mark.unit

DAY = datetime.date(2026, 1, 2)


class Database(Middleware):
    def __init__(self):
        self.events = []

    def injects(self, task):
        return {"db"} & set(task.declared_signature.parameters)

    def provide(self, task, stack):
        return {"db": stack.enter_context(self.connect())}

    @contextmanager
    def connect(self):
        try:
            yield "connection"
        except ValueError as error:
            self.events.append(f"swallowed {error}")
        finally:
            self.events.append("closed")


@pytest.fixture
def database():
    return Database()


@pytest.fixture
def app(database):
    with App(Config(eager=True), middleware=[database]) as app:
        yield app


def first(db, day: datetime.date, n=1):
    return [db, day.year, n]


def middle(day: datetime.date, db: datetime.date, n=1):
    return [db, day.year, n]


def keyword(day: datetime.date, n=1, *, db=INJECTED):
    return [db, day.year, n]


def positional_only(day: datetime.date, n=1, db=INJECTED, /):
    return [db, day.year, n]


async def variadic(db, day: datetime.date, *rest, **more):
    return [db, day.year, *(rest or [1])]


@pytest.mark.parametrize("function", [first, middle, keyword, positional_only, variadic])
def test_an_injected_parameter_can_be_in_any_position(app, database, function):
    task = app.task(function)
    assert task.delay(DAY).get() == ["connection", 2026, 1]
    assert task.submit(DAY, 5).get() == ["connection", 2026, 5]
    assert database.events == ["closed", "closed"]
    assert "db" not in task._taskmq_spec.call_signature.parameters
    with pytest.raises(TypeError, match="'db' is injected in the worker"):
        task.delay(DAY, db="mine")


def test_an_extra_argument_does_not_reach_an_injected_parameter(app):
    with pytest.raises(TypeError, match=r"too many.*injected in the worker: db"):
        app.task(middle).delay(DAY, 1, "mine")


def test_a_bound_task_gets_itself_and_its_injected_values(app):
    @app.task(bind=True)
    def bound(self, db, day: datetime.date):
        return [self.request.attempt, db, day.year]

    assert bound.delay(day=DAY).get() == [1, "connection", 2026]


def test_middleware_can_be_added_after_the_task(database):
    with App(Config(eager=True)) as app:
        task = app.task(first)
        task._taskmq_spec.check(["mine", DAY], {})
        app.add_middleware(database)
        assert task.delay(DAY).get() == ["connection", 2026, 1]
        assert not app._runtime.middleware.wraps_runs


def test_other_middleware_sees_only_the_arguments_of_the_caller(app):
    seen = []

    class Recorder(Middleware):
        def before_run(self, run):
            seen.append((run.args, run.kwargs))

    app.add_middleware(Recorder())
    assert app.task(first).delay(DAY).get() == ["connection", 2026, 1]
    assert app.task(variadic).delay(DAY).get() == ["connection", 2026, 1]
    assert seen == [([DAY], {})] * 2


def test_teardown_cannot_turn_a_failure_into_a_success(app, database):
    @app.task
    def fails(db):
        raise ValueError("boom")

    with pytest.raises((RemoteError, ValueError), match="boom"):
        fails.delay().get()
    assert database.events == ["swallowed boom", "closed"]


def test_a_flow_control_template_cannot_name_an_injected_parameter(app):
    with pytest.raises(ConfigError, match="db"):
        app.task(concurrency_key="{db}", concurrency_limit=1)(first)


def test_a_worker_refuses_a_marked_parameter_that_nothing_supplies():
    with App(Config(transport="memory://")) as app:
        app.task(keyword).delay(DAY)
        with pytest.raises(ConfigError, match="nothing supplies the injected parameter 'db'"):
            Worker(app).run_until_idle(timeout=5)
