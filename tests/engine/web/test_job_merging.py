"""One list from the store's jobs and those that only events know."""

import random
from types import SimpleNamespace

import pytest

from taskmq import App, Config
from taskmq.errors import ConfigError
from taskmq.testing import FakeClock
from taskmq.transport.event_source import JobEvent
from taskmq.web.context import Context, Fields
from taskmq.web.job_data import JobData
from taskmq.web.job_search import page_of_jobs
from taskmq.web.monitor import Monitor
from taskmq.web.sampler import Sampler


@pytest.fixture
def context(stack):
    app = App(Config(transport="memory://"), clock=FakeClock())
    monitor = Monitor(SimpleNamespace(can_broadcast=False), app._runtime.clock, enable_events=False)
    sampler = Sampler(app, monitor)
    stack.callback(app.close)
    stack.callback(sampler.stop)
    return Context(app, sampler, JobData(app._runtime, None), frozenset())


def listed(context, **fields):
    ids, cursor = [], ""
    while cursor is not None:
        page = page_of_jobs(context, Fields({**fields, "cursor": cursor}), 5)
        ids, cursor = ids + [job.id for job in page.jobs], page.cursor
    return ids


def report(context, job_id, kind):
    event = JobEvent(
        kind=kind, job_id=job_id, at=context.app._runtime.clock.now(), task="t", worker="w"
    )
    context.sampler.monitor.state.add_job_event(event)


@pytest.mark.parametrize("stored_share", [0, 0.1, 0.5, 0.9, 1])
def test_every_job_is_listed_once_and_newest_first(context, stored_share):
    draw, ids = random.Random(1), []  # a repeatable mix
    for number in range(83):
        context.app._runtime.clock.advance(1)
        is_stored = draw.random() < stored_share
        ids.append(context.app.call("t").submit().id if is_stored else str(number))
        if not is_stored or number % 2:
            report(context, ids[-1], "succeeded")
    assert listed(context) == ids[::-1]


def test_jobs_of_one_instant_are_not_lost_between_pages(context):
    for number in range(12):
        report(context, str(number), "succeeded")
    assert sorted(listed(context), key=int) == [str(number) for number in range(12)]


def test_the_lists_behind_the_counts_have_only_the_stored_jobs(context):
    report(context, "elsewhere", "failed")
    assert (listed(context, state="failed"), listed(context, state="dead")) == (["elsewhere"], [])


def test_a_damaged_cursor_is_refused(context):
    with pytest.raises(ConfigError, match="start the search again"):
        page_of_jobs(context, Fields({"cursor": "soon~1~"}), 5)
