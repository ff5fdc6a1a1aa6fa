"""Routers, and which setting wins."""

import re

import pytest

from taskmq import App, Config, ConfigError, Task
from taskmq.records import JobFilter
from taskmq.workflow import group

pytestmark = pytest.mark.unit

ROUTES = {"a.*": {"queue": "glob", "priority": 3}, "a.exact": "exact", re.compile(r"b\d"): "regex"}


@pytest.mark.parametrize(
    ("name", "policy", "options", "expected"),
    [
        ("a.x", {}, {}, ("glob", 3)),
        ("a.exact", {}, {}, ("exact", 0)),
        ("b1", {}, {}, ("regex", 0)),
        ("c", {}, {}, ("default", 0)),
        ("a.x", {"queue": None, "priority": 0}, {}, ("glob", 0)),
        ("a.x", {"queue": "own"}, {}, ("own", 3)),
        ("a.x", {"queue": "own", "priority": 1}, {"queue": "call"}, ("call", 1)),
        ("a.x", {"router": lambda name, args, kwargs: f"q{args[0]}"}, {}, ("q7", 0)),
        ("a.x", {"router": lambda name, args, kwargs: None}, {}, ("glob", 3)),
    ],
)
def test_routing_follows_the_documented_precedence(name, policy, options, expected):
    task = App(Config(transport="memory://"), router=ROUTES).task(name=name, **policy)(lambda n: n)
    for result in (task.submit(7, **options), *task.submit_many([(7,), (7,)], **options)):
        assert (result.record.queue, result.record.priority) == expected


def test_a_task_router_works_without_an_app_router_and_for_a_whole_group():
    app = App(Config(transport="memory://"))
    task = app.task(name="t", router={"*": "routed"})(lambda: None)
    group(task.call(), task.call()).submit()
    assert [job.queue for job in app.transport.find(JobFilter())] == ["routed"] * 3
    assert app.queues() == ("default", "routed")


@pytest.mark.parametrize(
    ("router", "message"),
    [("email", "must be a function"), ({"a": {"qeue": "x"}}, "'queue'"), ({"a": 3}, "queue name")],
)
def test_a_bad_router_is_refused(router, message):
    with pytest.raises(ConfigError, match=message):
        App(Config(transport="memory://"), router=router)


@pytest.mark.parametrize(("attributes", "expected"), [({}, 3), ({"priority": 0}, 0)])
def test_a_class_that_sets_the_default_priority_keeps_it(attributes, expected):
    app, base = App(Config(transport="memory://"), router=ROUTES), type("Base", (Task,), attributes)

    class Report(base):
        name = "a.report"

        def run(self): ...

    tasks = app.register(Report), app.task(name="a.x", base=base)(lambda: None)
    assert [task.delay().record.priority for task in tasks] == [expected] * 2
