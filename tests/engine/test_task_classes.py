"""A task class's own names never reach the engine, and released overrides still do."""

import functools
import inspect
from datetime import date
from unittest.mock import patch

import pytest

from taskmq import App, Config, ConfigError, Task, current_task
from taskmq.client.released_task_names import NAMES
from taskmq.testing import worker_for

pytestmark = pytest.mark.unit

DAY = date(2030, 1, 2)
OWN_NAMES = [
    *sorted(NAMES),
    *"signature has_app options spec _spec _parameters _arity ordered hold_on_dead_letter".split(),  # noqa: SIM905
]
FORMS = {
    "method": lambda self, user, greeting="Dear", *, language: user,
    "text": "csv",
    "list": ["a"],
    "property": property(lambda self: "Dear user"),
    "property of a running job": property(lambda self: self.missing),
}


@pytest.fixture
def app():
    with App(Config(transport="memory://")) as app:
        yield app


def outcome(job):
    with worker_for(job.app) as worker:
        worker.run_until_idle()
    return job.get(0)


def weekday(day: date) -> int:
    return day.isoweekday()


@pytest.mark.parametrize("as_base", [False, True], ids=["class", "base"])
@pytest.mark.parametrize("form", FORMS)
def test_own_members_do_not_change_how_a_task_runs(app, form, as_base):
    names = set(OWN_NAMES)
    if form == "text":
        names -= {"retry_name"}  # text is its released form
    if form == "property":
        names -= {"retry_name"}
    if form == "property of a running job" and not as_base:
        names -= {"ordered", "hold_on_dead_letter"}  # options are read when the task is created
    ended = []
    members = dict.fromkeys(names, FORMS[form])
    members["on_success"] = lambda self, ctx, result: ended.append(result)
    if as_base:
        task = app.task(base=type("Base", (Task,), members))(weekday)
    else:

        def run(self, day: date) -> int:
            return day.isoweekday()

        task = app.register(type("Weekday", (Task,), {**members, "run": run}))
    with pytest.raises(TypeError, match="day"):
        task.delay()
    assert outcome(task.delay(DAY)) == task(DAY) == 3
    assert ended == [3]
    if form == "list":
        assert all(getattr(task, name) == ["a"] for name in names)


def test_a_helper_named_body_and_state_named_body_leave_run_in_charge(app):
    class Mail(Task):
        def body(self, name):
            return f"Dear {name}"

        def run(self, name):
            self.hooks = self.converter = self.function = text = self.body(name)
            return text.upper()

    task = app.register(Mail)
    assert [outcome(task.delay(name)) for name in "ab"] == ["DEAR A", "DEAR B"]


def test_ordered_is_an_option_only_with_a_key(app, caplog):
    class Sorted(Task):
        ordered = True

        def run(self):
            return self.ordered

    class InOrder(Sorted):
        concurrency_limit = 1

    assert outcome(app.register(Sorted).delay()) is True
    assert "Sorted.ordered is not an option without a concurrency_key" in caplog.text
    assert app.register(InOrder).policy.ordered
    with pytest.raises(ConfigError, match="needs a key"):
        app.task(ordered=True)(weekday)


@pytest.mark.parametrize("kind", [property, functools.cached_property])
def test_a_released_override_of_body_wraps_run(app, kind):
    class Wrapped(Task):
        @kind
        def body(self):
            inner = super().body
            return lambda number: inner(number) + 1

        def run(self, number):
            return number * 2

    assert outcome(app.register(Wrapped).delay(3)) == 7


def test_a_body_property_is_read_for_each_job(app):
    class ByQueue(Task):
        @property
        def body(self):
            queue = current_task().queue
            return lambda: queue

    task = app.register(ByQueue)
    assert [outcome(task.submit(queue=name)) for name in "ab"] == ["a", "b"]


def test_body_can_stand_for_run_and_function_can_declare_its_parameters(app):
    class OnlyBody(Task):
        def body(self, number):
            return -number

    class Forwarding(Task):
        function = staticmethod(weekday)

        def run(self, *args, **kwargs):
            return self.function(*args, **kwargs)

    assert outcome(app.register(OnlyBody).delay(3)) == -3
    assert outcome(app.register(Forwarding).delay(DAY)) == 3


def test_released_overrides_of_methods_are_called(app):
    calls = []

    class Strict(Task):
        def bind(self, app):
            calls.append(self.has_app)
            Task.bind(self, app)
            calls.append(self.has_app)

        def check(self, args, kwargs):
            super().check(args, kwargs)
            if args[0] < 0:
                raise TypeError("negative")

        def converter(self, args, kwargs):
            return [abs(each) + 1 for each in args], kwargs

        def run(self, number):
            return number

    task = app.register(Strict)
    with pytest.raises(TypeError, match="negative"):
        task.delay(-1)
    assert (calls, outcome(task.delay(1))) == ([False, True], 2)


def test_a_patch_of_a_released_name_ends_with_its_block(app):
    task = app.task(weekday)
    with patch.object(task, "body", return_value=9):
        assert outcome(task.delay(DAY)) == 9
    assert outcome(task.delay(DAY)) == 3


def test_released_names_read_the_spec(app):
    task = app.task(weekday)
    assert (task.body, task.function, task.result_type, task.flow) == (weekday, weekday, None, None)
    assert task.signature == task.declared_signature == inspect.signature(weekday)
    assert (task.is_async, task.shares_context, task.has_app) == (False, False, True)
    with pytest.raises(AttributeError):
        task._taskmq_spec.entry = print


def test_options_are_kept_and_arguments_checked(app):
    urgent = app.task(weekday).options(queue="mail", priority=3)
    job = urgent.delay(DAY)
    assert (job.record.queue, outcome(job)) == ("mail", 3)
    with pytest.raises(TypeError, match="day"):
        urgent.delay()
