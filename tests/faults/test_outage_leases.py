"""A worker process keeps its jobs through an outage that is longer than its lease."""

import time

import pytest
from tests.waiting import PATIENCE, wait_for


@pytest.mark.stores("sqlite", "redis", "postgres", "nolua")
def test_an_outage_longer_than_the_lease_repeats_no_job(fleet):
    worker = fleet.start("--lease", "8", "-c", "2")  # it has half of that to come back
    jobs = [fleet.submit("hold", name, PATIENCE) for name in ("ends", "outlasts")]
    fleet.wait_until("ends", "started")
    fleet.wait_until("outlasts", "started")
    store, outage = fleet.app.transport.inner, fleet.touch("outage")
    fleet.touch("ends.go")

    def are_overdue():
        records = store.get([job.id for job in jobs])
        return all(each.lease_until < time.time() - 0.5 for each in records)

    wait_for(are_overdue, "the end of both leases")
    assert store.maintain().reclaimed == 0  # another worker is the first to reach the store
    outage.unlink()
    assert jobs[0].get(PATIENCE) == worker.pid
    fleet.touch("outlasts.go")
    assert jobs[1].get(PATIENCE) == worker.pid
    assert [job.record.deliveries for job in jobs] == [1, 1]
