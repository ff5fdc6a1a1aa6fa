"""The task guarantees of the guarantees page that no other test checks on Redis, and the page."""

import asyncio
import re
import threading
from datetime import datetime, timezone
from pathlib import Path

import pytest

from taskmq import ConfigError
from taskmq.jobs.envelope import load
from taskmq.records import JobFilter
from taskmq.schedule import cron
from taskmq.scheduler import DUE_AT, Scheduler
from taskmq.testing import FakeClock, worker_for
from taskmq.worker import Worker

TOP = Path(__file__).parents[3]
HOUR = 3600


@pytest.fixture
def daily(make_app):
    """A schedule at noon in Paris from 24 March 2023; clocks go forward on the 26th.

    Returns a function that lets some hours pass, and lists the runs as (day, hour) in UTC.
    """
    clock = FakeClock(datetime(2023, 3, 24, 0, 30, tzinfo=timezone.utc).timestamp())
    app, _ = make_app(clock=clock)
    app.task(name="report")(lambda: None)
    app.schedule(cron("report", "0 12 * * *", tz="Europe/Paris"))
    scheduler = Scheduler(app)
    scheduler.step()

    def after(hours):
        clock.advance(hours * HOUR)
        scheduler.step()
        due = [load(job.envelope).headers[DUE_AT] for job in app.transport.find(JobFilter())]
        return [datetime.fromtimestamp(each, timezone.utc).timetuple()[2:4] for each in due]

    return after


def test_cron_keeps_its_local_time_across_a_dst_change(daily):
    assert [daily(24) for _ in range(4)][-1] == [(24, 11), (25, 11), (26, 10), (27, 10)]


def test_a_missed_occurrence_runs_late_with_its_due_time(daily):
    assert daily(20) == [(24, 11)]


def test_a_long_outage_gives_one_run(daily):
    assert daily(24 * 5) == [(28, 10)]


def test_an_unknown_task_waits_until_its_time_limit(make_app):
    app, _ = make_app(clock=FakeClock(), park_ttl=20)
    job = app.call("not.deployed").submit()
    with worker_for(app) as worker:
        worker.advance(19)
        assert (job.info["parked_reason"], worker.dead_letters) == ("unknown_task", [])
        worker.advance(1)
        assert [each.dead_reason for each in worker.dead_letters] == ["unknown_task"]


def test_a_sync_handler_runs_off_the_event_loop(make_app):
    app, streams = make_app()
    threads = {}

    @streams.subscribe("s", group="sync")
    def plain(_):
        with pytest.raises(RuntimeError):
            asyncio.get_running_loop()
        threads["sync"] = threading.get_ident()

    @streams.subscribe("s", group="async")
    async def coroutine(_):
        threads["async"] = threading.get_ident()

    streams.publish("s", 1)
    with worker_for(app, pool="asyncio") as worker:
        worker.run_until_idle()
    assert threads["sync"] != threads["async"]


def test_a_time_limit_that_the_pool_cannot_enforce_is_refused_at_startup(make_app, client):
    app, streams = make_app(pool="threads")
    streams.subscribe("s", group="g", name="h", hard_timeout=1)(lambda _: None)
    streams.publish("s", 1)
    with pytest.raises(ConfigError, match="cannot kill jobs"):
        Worker(app).run_until_idle()
    assert client.xinfo_groups("s") == []


def test_the_page_names_only_tests_that_exist():
    page = Path(__file__).with_name("README.md").read_text()
    named = re.findall(r"`([\w/]+\.py)::(\w+)`", page)
    assert len(named) >= 18
    for file, test in named:
        folder = TOP / "tests" if "/" in file else Path(__file__).parent
        assert f"def {test}(" in (folder / file).read_text(), f"{file}::{test}"
