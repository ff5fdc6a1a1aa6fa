"""A crash fails every at-most-once job that a worker holds, so it holds only running ones."""

import msgspec
import pytest

from taskmq import App, Config
from taskmq.testing import TransportWrapper
from taskmq.worker import Worker

pytestmark = pytest.mark.unit

SLOTS = 2
POLICIES = [{"ack": "on_receipt"}, {"max_deliveries": 1}]


class Spy(TransportWrapper):
    """Counts the exchanges, and the most at-most-once jobs that were leased at once."""

    obeys, exchanges, most = True, 0, 0

    def exchange(self, settlements=(), reservation=None):
        if reservation is not None and not self.obeys:
            reservation = msgspec.structs.replace(reservation, free_slots=None)
        answer = super().exchange(settlements, reservation)
        self.held -= {each.delivery.job_id for each in settlements}
        self.held |= {each.job_id for each in answer.deliveries if b"charge" in each.envelope}
        self.exchanges, self.most = self.exchanges + 1, max(self.most, len(self.held))
        return answer


def run(names, options, *, obeys=True, **config):
    """The spy, and the most jobs of ``charge`` that were leased while one ran."""
    with App(Config(transport="memory://", **{"concurrency": SLOTS, **config})) as app:
        spy = Spy(app.transport)
        spy.held, spy.obeys, ran = set(), obeys, []
        app.wrap_transport(lambda inner: spy)
        app.task(name="charge", **options)(lambda n: ran.append((n, len(spy.held))))
        app.task(name="count")(lambda n: ran.append((n, 0)))
        app.submit_many([app.tasks[name].call(n) for n, name in enumerate(names)])
        assert Worker(app).run_until_idle().succeeded == len(names)
    return spy, ran


@pytest.mark.parametrize("options", POLICIES)
def test_other_jobs_are_prefetched_and_at_most_once_jobs_are_not(options):
    spy, _ = run((["count"] * 1000 + ["charge"] * 10) * 2, options)
    assert spy.most <= SLOTS
    assert spy.exchanges < 250


@pytest.mark.parametrize("obeys", [True, False], ids=["store", "worker"])
def test_jobs_keep_their_order_and_none_is_held_while_another_runs(obeys):
    names = ["count"] * 50 + ["charge", "count", "charge", "charge"] * 10
    _, ran = run(names, POLICIES[0], obeys=obeys, concurrency=1)
    assert [n for n, _ in ran] == list(range(len(names)))
    assert max(held for _, held in ran) == 1


def test_a_configured_prefetch_applies_to_all_jobs():
    spy, _ = run(["charge"] * 100, POLICIES[0], prefetch=10)
    assert spy.most > SLOTS
