"""A seeded simulation of the race between a signal, a timeout and a suspension.

The real executor and store run on a fake clock. Before and after each store call of a worker, the
seed may send a signal, move the clock past a timeout or a lease, run another worker, or crash.
More seeds: ``STEP_SEEDS=5000 pytest tests/engine/steps/test_signal_races.py``.
"""

import os
import random
from contextlib import closing, suppress

import pytest
from tests.samples import sample_size

from taskmq import App, Config, current_task
from taskmq.execution.executor import Executor
from taskmq.plugins import open_transport
from taskmq.steps.journal import Journal
from taskmq.testing import FakeClock, TransportWrapper
from taskmq.transport import LeaseStatus, Reservation
from taskmq.transports.memory import checkpoints, settle

SEEDS = int(os.environ.get("STEP_SEEDS") or sample_size(100))
SIGNALS, TIMEOUT, LEASE = 4, 5.0, 20.0
MAX_DEPTH = 2


class Crash(KeyboardInterrupt):
    """The one exception that the executor does not turn into a settlement."""


class Simulation(TransportWrapper):
    def __init__(self, store, clock, seed):
        super().__init__(store)
        self.clock, self.chance, self.queue = clock, random.Random(seed), f"seed-{seed}"
        self.is_in_worker, self.is_calm, self.depth = False, False, 0
        self.sent_at, self.seen = [], []
        self.app = App(Config(), transport=self, clock=clock)
        task = self.app.task(name="collect", queue=self.queue, max_deliveries=1000)(self.collect)
        self.job = task.delay()

    def collect(self):
        values = []
        while len(set(values) - {None}) < SIGNALS:
            values.append(current_task().wait_for("go", timeout=TIMEOUT, default=None))
            self.seen.append(list(values))
        return values

    def around(self, operation, call):
        if not self.is_in_worker or self.is_calm:
            return call()
        self.interfere()
        answer = call()
        self.interfere()
        return answer

    def interfere(self):
        self.is_in_worker = False
        while self.chance.random() < 0.3:
            self.act()
        self.is_in_worker = True
        if self.chance.random() < 0.02:
            raise Crash

    def act(self):
        self.chance.choice([self.send, *[self.tick, self.work] * 4])()

    def send(self):
        number = len(self.sent_at)
        if number < SIGNALS:
            self.job.signal("go", number, key=str(number))
            self.sent_at.append(self.clock.now())
        elif self.chance.random() < 0.5:
            self.job.signal("go", "repeated", key="0")

    def tick(self):
        self.clock.advance(self.chance.choice([1, 1, 2, TIMEOUT, LEASE + 1]))

    def work(self):
        if self.depth == MAX_DEPTH:
            return
        wanted = Reservation(queues={self.queue: 1}, worker="worker", lease=LEASE, limit=1)
        for delivery in self.inner.reserve(wanted):
            self.is_in_worker, self.depth = True, self.depth + 1
            with suppress(Crash):
                self.settle([Executor(self.app._runtime).execute(delivery).settlement])
            self.is_in_worker, self.depth = False, self.depth - 1
        job, steps = self.job.record, self.job.steps
        if job.state == "QUEUED" and steps.pending_signals:
            assert job.visible_at <= self.clock.now() + 0.01, "a wake-up was lost"

    def run(self):
        for _ in range(60):
            self.act()
        self.is_calm = True
        for _ in range(SIGNALS + 1):
            self.send()
            self.clock.advance(LEASE + 1)
            self.work()
        values = self.job.get(0)
        assert [each for each in values if each is not None] == [*range(SIGNALS)]
        assert all(each == values[: len(each)] for each in self.seen), "an outcome has changed"
        consumed = 0
        for value, wait in zip(values, self.job.steps.steps, strict=True):
            if value is None:
                assert self.sent_at[consumed] >= wait.until, "a signal was in time, and ignored"
            consumed += value is not None
        return values


def simulate(url, seeds=SEEDS):
    clock = FakeClock()
    with closing(open_transport(url, clock=clock)) as store:
        return [value for seed in range(seeds) for value in Simulation(store, clock, seed).run()]


@pytest.mark.parametrize(
    "store",
    [
        "memory",
        "sqlite",
        *(
            pytest.param(name, marks=pytest.mark.extended)
            for name in ("redis", "redis_without_lua", "postgres")
        ),
    ],
)
def test_each_wait_has_one_outcome_and_no_signal_is_lost(store, request, tmp_path):
    local = {"memory": "memory://", "sqlite": f"sqlite:///{tmp_path}/jobs.db"}
    values = simulate(local.get(store) or request.getfixturevalue(f"{store}_url"))
    assert values.count(None) > SEEDS / 2  # timeouts have won too


@pytest.mark.parametrize(
    ("owner", "name", "bug", "finding"),
    [
        (settle, "after_wake", lambda settlement: settlement, "a wake-up was lost"),
        (Journal, "refresh", lambda journal: None, "a signal was in time"),
        (checkpoints, "record_progress", lambda *_: LeaseStatus.HELD, "has changed|was lost"),
    ],
)
def test_the_simulation_finds_a_planted_bug(monkeypatch, owner, name, bug, finding):
    monkeypatch.setattr(owner, name, bug)
    with pytest.raises(AssertionError, match=finding):
        simulate("memory://", 2000)
