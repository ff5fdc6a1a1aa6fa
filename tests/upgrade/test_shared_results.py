"""Redis stores a large result once for its dependents, which a worker of 0.5.0 cannot read."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import pytest
from tests.upgrade.releases import PROGRAMS, SIXTH, python
from tests.waiting import wait_for

from taskmq.base.clock import SystemClock
from taskmq.transports.redis import from_url

pytestmark = [pytest.mark.integration, pytest.mark.no_cover]


@pytest.fixture(params=["redis", "redis_without_lua"])
def url(request, url_of):
    return url_of(request.param)


@pytest.fixture
def run(url, tmp_path):
    return partial(python, PROGRAMS / "large_results.py", url, cwd=tmp_path)


def test_a_running_worker_of_0_5_0_gets_the_result(source_of, url, run):
    with ThreadPoolExecutor() as threads, closing(from_url(url, clock=SystemClock())) as store:
        old = threads.submit(run, "serve", source=source_of(SIXTH))
        wait_for(store.workers)
        run("start")
        assert old.result().split() == ["10000"] * 3


def test_one_that_starts_later_leaves_the_jobs_to_a_newer_worker(source_of, run):
    run("start")
    assert run("park", source=source_of(SIXTH)).split() == ["parked"] * 3
    assert run("serve").split() == ["10000"] * 3
