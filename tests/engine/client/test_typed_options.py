"""The typed keywords of tasks and calls, and a task with options."""

import asyncio
from dataclasses import fields
from unittest.mock import patch

import pytest

from taskmq import App, Config, ConfigError, Task
from taskmq.call import CallOptions, Options
from taskmq.jobs.policy import TaskPolicy
from taskmq.tasks.decorators import TaskOptions
from taskmq.tasks.task import HOOKS

pytestmark = pytest.mark.unit


def test_the_typed_keywords_are_those_that_the_engine_takes():
    policy = {each.name for each in fields(TaskPolicy)}
    assert TaskOptions.__optional_keys__ == {*policy, *HOOKS, "celery", "serializer"}
    assert CallOptions.__optional_keys__ == {each.name for each in fields(Options)}


@pytest.fixture
def app():
    with App(Config(transport="memory://")) as made:
        yield made


@pytest.fixture
def send(app):
    @app.task(name="send")
    def send(to, queue=None): ...

    return send


def test_options_go_to_the_job_and_all_arguments_to_the_task(app, send):
    urgent = send.options(queue="mail", priority=1).options(priority=9)
    jobs = [urgent.delay("ann", queue="own"), asyncio.run(urgent.adelay("ann", queue="own"))]
    assert [(job.record.queue, job.record.priority) for job in jobs] == [("mail", 9)] * 2
    assert len(list(app.jobs(arguments={"queue": "own"}))) == 2


def test_wrong_arguments_store_nothing(app, send):
    with pytest.raises(TypeError, match="missing a required argument: 'to'"):
        send.options(queue="mail").delay()
    with pytest.raises(TypeError, match="unexpected keyword argument 'cc'"):
        asyncio.run(send.options(queue="mail").adelay("ann", cc="bob"))
    assert app.transport.stats() == []


def test_a_patch_of_submit_call_catches_both_forms(send):
    with patch.object(send, "submit_call") as submitted:
        send.options(eta=5).delay("ann")
        asyncio.run(send.options(eta=5).adelay("ann"))
    calls = [each.args[0] for each in submitted.call_args_list]
    assert calls == [send.call("ann").options(eta=5)] * 2


def test_an_iterator_of_earlier_jobs_serves_every_call(send):
    first = send.delay("ann")
    later = send.options(after=iter([first]))
    assert later.call("bob").with_.after == later.call("eve").with_.after == (first.id,)


def test_options_of_an_overridden_call_are_kept(app):
    class Audited(Task):
        def run(self): ...

        def call(self):
            return super().call().options(queue="audit", priority=1)

    options = app.register(Audited).options(priority=5).call().with_
    assert (options.queue, options.priority) == ("audit", 5)


def test_a_connection_is_refused_with_the_way_to_give_it(send):
    with pytest.raises(ConfigError, match=r"submit\(connection="):
        send.options(connection=object())
