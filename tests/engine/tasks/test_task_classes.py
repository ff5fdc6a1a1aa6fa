"""A task class's own names never reach the engine."""

import inspect
from datetime import date

import pytest

from taskmq import App, Config, ConfigError, Task
from taskmq.testing import worker_for

pytestmark = pytest.mark.unit

DAY = date(2030, 1, 2)
OWN_NAMES = """
    body function is_async runs_coroutine hooks declared_signature call_signature check flow
    converter type_check result_type result_check injection celery_base retry_name shares_context
    bind unbind applies_middleware is_free_for find_injected signature has_app options spec _spec
    _parameters _arity
""".split()  # noqa: SIM905  # easier to read
FORMS = {
    "method": lambda self, user, greeting="Dear", *, language: user,
    "method like the engine's": lambda self, args, kwargs: 1 / 0,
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
    ended = []
    members = dict.fromkeys(OWN_NAMES, FORMS[form])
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
        assert all(getattr(task, name) == ["a"] for name in OWN_NAMES)


def test_a_helper_named_body_and_state_named_body_leave_run_in_charge(app):
    class Mail(Task):
        def body(self, name):
            return f"Dear {name}"

        def run(self, name):
            self.hooks = self.converter = self.function = text = self.body(name)
            return text.upper()

    task = app.register(Mail)
    assert [outcome(task.delay(name)) for name in "ab"] == ["DEAR A", "DEAR B"]


def test_ordered_on_a_class_is_the_option(app):
    class Sorted(Task):
        ordered = True

        def run(self): ...

    class InOrder(Sorted):
        concurrency_limit = 1

    assert app.register(InOrder).policy.ordered
    with pytest.raises(ConfigError, match="needs a key"):
        app.register(Sorted)
    with pytest.raises(ConfigError, match="needs a key"):
        app.task(base=type("Base", (Task,), {"ordered": True}))(weekday)


def test_a_task_shows_its_function_and_signature(app):
    task = app.task(weekday)
    assert (task.function, task.declared_signature) == (weekday, inspect.signature(weekday))
    task.function = task.declared_signature = None
    assert outcome(task.delay(DAY)) == 3


def test_options_are_kept_and_arguments_checked(app):
    urgent = app.task(weekday).options(queue="mail", priority=3)
    job = urgent.delay(DAY)
    assert (job.record.queue, outcome(job)) == ("mail", 3)
    with pytest.raises(TypeError, match="day"):
        urgent.delay()
