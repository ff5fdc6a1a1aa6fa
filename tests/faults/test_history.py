"""The stored history matches what ran, across retries, a killed worker and a new dashboard."""

import signal

import pytest
from starlette.testclient import TestClient
from tests.waiting import PATIENCE, wait_for

from taskmq.web import create_app

pytestmark = pytest.mark.stores


def counts(app):
    """Read by a dashboard that has just started."""
    with TestClient(create_app(app), "http://localhost", client=("127.0.0.1", 1)) as client:
        tasks = client.get("/api/tasks").json()["tasks"]
    return {each["task"].split(".")[1]: (each["succeeded"], each["retried"]) for each in tasks}


def run(fleet, name):
    jobs = fleet.task("record").submit_many([(number,) for number in range(50)])
    jobs += [fleet.submit("retry_once", f"{name}{number}", 0) for number in range(10)]
    for job in jobs:
        job.get(PATIENCE)


@pytest.mark.pairs("store_url", "pool")
@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_only_the_attempts_since_a_killed_workers_last_heartbeat_are_lost(fleet, pool):
    options = ("--pool", pool, "-c", "2")
    written = fleet.start(*options, TASKMQ_HEARTBEAT_INTERVAL="0.2")
    run(fleet, "written")
    expected = {"record": (50, 0), "retry_once": (10, 10)}
    wait_for(lambda: counts(fleet.app) == expected, "a heartbeat's write")
    written.send_to_group(signal.SIGKILL)
    written.wait()

    rarely = {"TASKMQ_HEARTBEAT_INTERVAL": "3600", "TASKMQ_LEASE": "3600"}
    for name, number in (("lost", signal.SIGKILL), ("stopped", signal.SIGTERM)):
        worker = fleet.start(*options, **rarely)
        run(fleet, name)
        (worker.send_to_group if number == signal.SIGKILL else worker.send)(number)
        worker.wait()
    assert len(fleet.records()) == 150
    assert counts(fleet.app) == {"record": (100, 0), "retry_once": (20, 20)}
