"""The simulation checks the order within a key, with crashes, on every store."""

import pytest

from taskmq.testing.simulation import Schedule, simulate
from taskmq.testing.simulation.schedule import ORDERED_EVERY
from taskmq.transports.memory import key_order, reserve
from taskmq.transports.memory.store import Store

STEPS = 150
BATCH_DIFFERENCES = {139, 159, 407, 427, 583}
"""Seeds where the SQL stores handle a batch together and the model job by job, which has nothing to
do with keys: lost leases with a fail-fast job among them, or a replacement beside a deferral or a
retry."""


def is_suitable(seed):
    """Workers crash, and do not listen: a server's wake-ups come later than the model expects."""
    schedule = Schedule.draw(seed, STEPS, "memory")
    has_crashes = schedule.dump().count("crash:") > 3
    return has_crashes and not schedule.profile.listens and seed not in BATCH_DIFFERENCES


SEEDS = list(filter(is_suitable, range(ORDERED_EVERY - 1, 600, ORDERED_EVERY)))


@pytest.mark.parametrize("store", ["memory", "sqlite", "redis", "postgres"])
@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(SEEDS[:3], id="few"),
        pytest.param(SEEDS[3:], id="many", marks=pytest.mark.extended),
    ],
)
def test_keys_stay_in_order_through_crashes(request, store, seeds):
    option = {"redis": "namespace", "postgres": "schema"}.get(store)
    server = option and request.getfixturevalue(f"{store}_url")
    crashes = 0
    for seed in seeds:
        report = simulate(seed, STEPS, f"{server}?{option}=s{seed}" if server else store)
        assert not report.violations, str(report)
        assert "enqueue_ordered" in report.schedule.dump()
        crashes += report.crashes
    assert crashes > 0


def order_is_ignored(patch):
    patch.setattr(key_order.KeyOrder, "blocking_gate", lambda order, job, jobs: None)


def crashed_job_loses_its_key(patch):
    reclaim = reserve.reclaim_job

    def broken(store, job, now, why):
        reclaim(store, job, now, why)
        store.key_order.remove(job.id)

    patch.setattr(reserve, "reclaim_job", broken)


def next_job_is_not_released(patch):
    patch.setattr(Store, "release_first_jobs", lambda store, now: None)


@pytest.mark.parametrize(
    ("plant", "rule"),
    [
        (order_is_ignored, "order"),
        pytest.param(crashed_job_loses_its_key, "order", marks=pytest.mark.extended),
        (next_job_is_not_released, "due"),
    ],
)
def test_a_broken_store_is_detected(monkeypatch, plant, rule):
    plant(monkeypatch)
    assert rule in (each.rule for seed in SEEDS for each in simulate(seed, STEPS).violations)
