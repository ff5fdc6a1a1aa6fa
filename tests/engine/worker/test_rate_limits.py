"""Rates that a worker keeps by itself."""

import pytest

from taskmq import App, Config, ConfigError, QueueConfig, Rate
from taskmq.call import Call
from taskmq.jobs.envelope import load
from taskmq.testing import FakeClock
from taskmq.transport import Ack, Defer, Release, Reservation
from taskmq.worker.flow.rate_limits import LONGEST_PERIOD, SHORTEST_PERIOD, Throttle

pytestmark = pytest.mark.unit

ONE = Rate(1, per=2.0, burst=1)
TICK = 0.05


class Bench:
    """Throttles over one memory store, each driven as a worker's loop drives its own."""

    def __init__(self, workers=1, most_held=256, rate=ONE, **queues):
        self.clock = FakeClock()
        self.app = App(Config(transport="memory://", queues=queues), clock=self.clock)
        self.limited = self.app.task(name="limited", rate_limit=rate, rate_scope="worker")(int)
        self.free = self.app.task(name="free")(int)
        self.fleet = self.app.task(name="fleet", rate_limit=Rate(1000))(int)
        self.throttles = [Throttle(self.app.tasks, queues, self.clock) for _ in range(workers)]
        self.throttle = self.throttles[0]
        self.most_held = most_held
        self.started, self.delays = [], []

    def add(self, task, numbers, **options):
        for number in numbers:
            self.app.submit(task.call(number).options(**options))
            self.clock.advance(1e-6)

    def reserve(self, limit=100):
        queues = dict.fromkeys(("default", "slow"), 1)
        wanted = Reservation(queues=queues, worker="w", lease=6000.0, limit=limit)
        return list(self.app.transport.reserve(wanted))

    def run(self, seconds):
        for _ in range(round(seconds / TICK)):
            self.throttles.append(self.throttles.pop(0))
            is_drained = False
            while not is_drained:
                is_drained = all([self.turn(throttle) for throttle in self.throttles])  # noqa: C419
            self.clock.advance(TICK)
        return self.started

    def turn(self, throttle):
        limit = 1 + throttle.extra
        deliveries = self.reserve(limit)
        passed, surplus = throttle.admit(
            deliveries, 1, self.clock.now(), is_drained=len(deliveries) < limit
        )
        deferred = throttle.defer_surplus(self.most_held)
        self.started += [int(bytes(load(each.envelope).args)[1:-1]) for each in passed]
        self.delays += [delay for _, delay in deferred]
        settlements = [*map(Ack, passed), *map(Release, surplus)]
        self.app.transport.settle([*settlements, *(Defer(*each) for each in deferred)])
        throttle.confirm_deferrals()
        return len(deliveries) < limit and not surplus


@pytest.mark.parametrize("most_held", [0, 1, 256])
def test_a_backlog_starts_in_order_at_the_rate(most_held):
    bench = Bench(most_held=most_held)
    bench.add(bench.limited, range(20))
    assert bench.run(19) == list(range(10))
    bench.add(bench.limited, range(20, 25))
    assert bench.run(32) == list(range(25))


@pytest.mark.parametrize("workers", [2, 3])
def test_each_worker_has_the_whole_rate_and_the_order_is_close(workers):
    bench = Bench(workers)
    bench.add(bench.limited, range(200))
    started = bench.run(59)
    assert (30 - SHORTEST_PERIOD / 2) * workers <= len(started) <= 30 * workers
    assert max(abs(place - number) for place, number in enumerate(started)) <= 4 * workers


def test_other_tasks_do_not_wait_behind_a_backlog():
    bench = Bench()
    bench.add(bench.limited, range(3000))
    bench.add(bench.free, [-1])
    assert bench.run(TICK) == [0, -1]
    assert max(bench.delays) <= LONGEST_PERIOD


@pytest.mark.parametrize("rate", [Rate(20), None])
def test_a_changed_limit_applies_to_the_backlog_within_seconds(rate):
    bench = Bench(rate=Rate(1, per=3600))
    bench.add(bench.limited, range(60))
    assert bench.run(10) == [0]
    assert bench.throttle.set_rate("limited", rate)
    assert not bench.throttle.set_rate("limited", rate)
    assert bench.run(SHORTEST_PERIOD + 4) == list(range(60))


def test_a_job_that_ended_elsewhere_does_not_block_the_backlog():
    bench = Bench(most_held=0)
    bench.add(bench.limited, [0])
    gone = bench.limited.delay(1)
    bench.add(bench.limited, [2, 3])
    bench.run(1)
    bench.app.transport.revoke([gone.id])
    assert bench.run(7) == [0, 2, 3]


def test_at_most_once_jobs_and_those_of_a_queue_with_a_quota_are_not_held():
    bench = Bench(slow=QueueConfig(max_running=2))
    once = bench.app.task(name="once", ack="on_receipt")(int)
    bench.throttle.set_rate("once", ONE)
    bench.add(once, range(3))
    bench.add(bench.limited, range(3), queue="slow")
    bench.run(TICK)
    assert [each.running for each in bench.app.transport.stats()] == [0, 0]


def test_a_held_job_can_be_withdrawn():
    bench = Bench()
    bench.add(bench.limited, range(3))
    first, second, third = bench.reserve()
    assert bench.throttle.admit([first, second, third], 9, 0.0, is_drained=True) == ([first], [])
    assert bench.throttle.next_at() == bench.clock.now() + 2
    assert bench.throttle.withdraw([first, second]) == [second]
    bench.clock.advance(2)
    assert bench.throttle.take(9) == [third]


def test_a_job_that_is_released_unstarted_costs_nothing_and_stays_first():
    bench = Bench()
    bench.add(bench.limited, range(2))
    first, second = bench.reserve()
    assert bench.throttle.admit([first], 1, 0.0, is_drained=False)[0] == [first]
    bench.throttle.refund([first])
    assert bench.throttle.admit([second], 1, 0.0, is_drained=False)[0] == []
    assert bench.throttle.admit([first], 1, 0.0, is_drained=False)[0] == [first]


def test_a_queue_has_a_rate_of_its_own():
    bench = Bench(slow=QueueConfig(rate_limit=ONE, rate_scope="worker"))
    bench.add(bench.free, [0, 1], queue="slow")
    bench.add(bench.limited, [2, 3], queue="slow")
    assert bench.run(3) == [0, 1]
    assert bench.run(4) == [0, 1, 2, 3]


def test_a_worker_rate_does_not_limit_reservations_from_the_store():
    bench = Bench(slow=QueueConfig(rate_limit=ONE, rate_scope="worker"))
    bench.limited.submit_many([()] * 5, queue="slow")
    assert len(bench.reserve()) == 5
    assert bench.throttle.is_in_use
    assert not Throttle([bench.free, bench.fleet], {}, bench.clock).is_in_use


def test_rate_keys_need_fleet_scope():
    app = App(Config(transport="memory://"))
    with pytest.raises(ConfigError, match="rate_key needs rate_scope='fleet'"):
        app.task(name="x", rate_limit="1/s", rate_scope="worker", rate_key="k")(int)
    with pytest.raises(ConfigError, match="rate_scope"):
        app.task(name="x", rate_limit="1/s", rate_scope="host")(int)
    limited = app.task(name="x", rate_limit="1/s", rate_scope="worker")(int)
    with pytest.raises(ConfigError, match="no fleet-wide rate_limit"):
        app.submit(limited.call().options(rate_key="k"))


def test_the_jobs_of_an_older_workflow_do_not_overtake_a_job_that_waits():
    bench = Bench()
    bench.app.submit(Call(bench.limited, (0,), workflow="large"))
    (part,) = bench.reserve()
    bench.clock.advance(1)
    bench.add(bench.limited, [1, 2])
    bench.run(1)
    bench.app.transport.settle([Release(part)])
    assert bench.run(6) == [1, 2, 0]
