"""Each count of a queue equals the length of its list, on every store."""

import html
import importlib
import re
from contextlib import closing

import pytest
from starlette.testclient import TestClient

from taskmq import App, Config, ConfigError
from taskmq.admin.jobs import search
from taskmq.records import Failure
from taskmq.testing import TransportWrapper
from taskmq.transport import DeadLetter, Defer, Reservation, RetryLater
from taskmq.transport.scans import JobScan
from taskmq.web import create_app

pytestmark = pytest.mark.rotate("app")


FAILURE = Failure(type="builtins.ValueError")
STORES = ["memory", "sqlite", "redis", "redis_without_lua", "postgres"]


@pytest.fixture(params=STORES)
def app(request, tmp_path):
    local = {"memory": "memory://", "sqlite": f"sqlite:///{tmp_path}/jobs.db"}
    url = local.get(request.param) or request.getfixturevalue(f"{request.param}_url")
    with closing(App(Config(transport=url))) as made:
        yield made


def fill(app):
    """The ids of the jobs that each count stands for, oldest first."""
    task = app.task(name="work", queue="q")(lambda: None)
    for _ in range(9):
        task.delay()
    taken = app.transport.reserve(Reservation(worker="w", queues={"q": 1}, limit=9, lease=600))
    running, dead, retried, *parked = taken[:6]
    suspended = taken[6:]
    app.transport.settle(
        [
            DeadLetter(dead, "error", FAILURE),
            RetryLater(retried, 600.0, FAILURE),
            *(Defer(each, 600.0, "unknown_task", 6000.0) for each in parked),
            *(Defer(each, 600.0, suspends=True) for each in suspended),
        ]
    )
    return {
        "running": [running.job_id],
        "dead": [dead.job_id],
        "delayed": [retried.job_id, task.submit(eta=600).id],
        "parked": [each.job_id for each in parked],
        "suspended": [each.job_id for each in suspended],
        "ready": [task.delay().id for _ in range(4)],
        "waiting": [],
        "held": [],
    }


def listed(app, state, store=None):
    wanted = JobScan(queue="q", limit=2).in_state(state, app._runtime.clock.now())
    found, cursor = [], ""
    while cursor is not None:
        page = search(store or app.transport, wanted, cursor)
        found += [job.id for job in page.jobs]
        cursor = page.cursor
    return found[::-1]


@pytest.mark.parametrize("uses_index", [True, False])
def test_each_count_matches_its_list(app, uses_index, monkeypatch):
    if not uses_index:
        for name in ("sqlite.scan.WINDOW", "postgres.scan.WINDOW", "redis.query.MAX_CANDIDATES"):
            module, _, constant = f"taskmq.transports.{name}".rpartition(".")
            monkeypatch.setattr(importlib.import_module(module), constant, 1)
    expected = fill(app)
    (stats,) = app.transport.stats(["q"])
    assert stats.counts() == {state: len(ids) for state, ids in expected.items()}
    assert {state: listed(app, state) for state in expected} == expected
    without_scans = TransportWrapper(app.transport)
    assert {state: listed(app, state, without_scans) for state in expected} == expected


def test_the_counts_on_the_pages_link_to_their_jobs(app):
    expected = fill(app)
    with TestClient(create_app(app), "http://localhost", client=("127.0.0.1", 1)) as web:
        links = re.findall(r'href="/(jobs\?[^"]*state=(\w+)[^"]*)">(\d+)<', web.get("/queues").text)
        assert len(links) == 5
        for path, state, count in links:
            ids = [job["id"] for job in web.get(f"/api/{html.unescape(path)}").json()["jobs"]]
            assert (ids[::-1], len(ids)) == (expected[state.lower()], int(count))
        totals = web.get("/api/overview").json()["totals"]
        assert (totals["scheduled"], totals["parked"], totals["suspended"]) == (2, 3, 3)
        assert totals["delayed"] == 8
        assert "<span>Delayed</span><strong>2<" in web.get("/").text
        assert web.get("/jobs?state=parked").text.count('class="badge parked"') == 3


def test_a_suspended_job_that_is_woken_counts_as_ready(app):
    expected = fill(app)
    woken = expected["suspended"].pop()
    assert app.transport.wake(woken, {})
    (stats,) = app.transport.stats(["q"])
    assert (stats.suspended, stats.ready) == (2, 5)
    assert listed(app, "suspended") == expected["suspended"]
    assert woken in listed(app, "ready")


def test_sqlite_counts_suspended_jobs_by_index_among_many_delayed_ones(tmp_path, monkeypatch):
    monkeypatch.setattr("taskmq.transports.sqlite.query.WINDOW", 0)
    with closing(App(Config(transport=f"sqlite:///{tmp_path}/jobs.db"))) as app:
        fill(app)
        assert app.transport.stats(["q"])[0].suspended == 3


def test_an_unknown_state_is_refused_with_the_known_ones():
    with pytest.raises(ConfigError, match=r"state must be one of READY, .*PARKED.*got 'stuck'"):
        JobScan().in_state("stuck", 0.0)
