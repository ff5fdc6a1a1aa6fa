"""``times_from_ready``: a step's ``eta`` and ``expires`` count from the end of its dependencies."""

from datetime import datetime, timedelta, timezone

import pytest
from tests.waiting import PATIENCE

from taskmq import App, Config, JobState, Retry, current_task
from taskmq.errors import TransportUnavailable
from taskmq.execution.executor import Executor
from taskmq.testing import FakeClock
from taskmq.transport import Defer, Reservation
from taskmq.transports.memory import MemoryTransport
from taskmq.workflow import chain, chord

NOW = 1_700_000_000.0


class Bench:
    def __init__(self, **config):
        self.clock = FakeClock(NOW)
        config = Config(**{"times_from_ready": True, **config})
        self.app = App(config, transport=MemoryTransport(self.clock), clock=self.clock)
        self.starts = []
        self.slow = self.app.task(name="slow")(lambda: self.clock.advance(50))
        self.later = self.app.task(name="later", retry=Retry(base=0))(self._later)

    def _later(self, fails=0):
        self.starts.append(self.clock.now() - NOW)
        if current_task().attempt <= fails:
            raise OSError

    def reserve(self):
        wanted = Reservation(queues={"default": 1}, worker="w", lease=600.0, limit=1)
        return list(self.app.transport.reserve(wanted))

    def run_one(self):
        for delivery in (found := self.reserve()):
            self.app.transport.settle([Executor(self.app._runtime).execute(delivery).settlement])
        return bool(found)

    def run_for(self, seconds):
        for _ in range(seconds):
            while self.run_one():
                pass
            self.clock.advance(1)


@pytest.mark.parametrize(
    ("options", "config", "starts"),
    [
        ({"eta": 10}, {}, [60, 60]),
        ({"eta": timedelta(seconds=10), "expires": 15}, {}, [60, 60]),
        ({"eta": -10}, {}, [50, 50]),
        ({"expires": 5}, {}, [50, 50]),
        ({"eta": 10, "expires": 5}, {}, []),
        ({"eta": datetime.fromtimestamp(NOW + 55, timezone.utc)}, {}, [55, 55]),
        ({"expires": datetime.fromtimestamp(NOW + 5, timezone.utc)}, {}, []),
        ({"eta": 10}, {"times_from_ready": False}, [50, 50]),
        ({"expires": 5}, {"times_from_ready": False}, []),
    ],
)
def test_when_a_later_step_and_its_retry_start(options, config, starts):
    bench = Bench(**config)
    chain(bench.slow.call(), bench.later.call(fails=1).options(**options)).submit()
    bench.run_for(30)
    assert bench.starts == starts


@pytest.mark.parametrize(("options", "starts"), [({"expires": 5}, []), ({"eta": 10}, [70])])
def test_time_in_the_queue_counts(options, starts):
    bench = Bench()
    chord([bench.slow.call()], bench.later.call().options(**options)).submit()
    bench.run_one()
    bench.clock.advance(20)
    bench.run_for(30)
    assert bench.starts == starts


def test_a_step_is_deferred_while_its_record_cannot_be_read(monkeypatch):
    def unavailable(ids):
        raise TransportUnavailable("down")

    bench = Bench()
    chain(bench.slow.call(), bench.later.call().options(eta=10)).submit()
    bench.run_one()
    (delivery,) = bench.reserve()
    monkeypatch.setattr(bench.app.transport, "get", unavailable)
    settlement = Executor(bench.app._runtime).execute(delivery).settlement
    assert isinstance(settlement, Defer)
    assert not settlement.suspends


@pytest.mark.parametrize("store", ["sqlite", "redis", "postgres"])
def test_each_store_holds_a_step_back_once(store, request, tmp_path, run_worker):
    is_file = store == "sqlite"
    url = f"sqlite:///{tmp_path}/jobs.db" if is_file else request.getfixturevalue(f"{store}_url")
    with App(Config(transport=url, times_from_ready=True)) as app:
        ended = app.task(name="ended")(lambda: app._runtime.clock.now())
        since = app.task(name="since")(lambda at: app._runtime.clock.now() - at)
        first = ended.call().options(eta=0.3)
        worker = run_worker(app)
        waited = chain(first, since.partial().options(eta=0.3, expires=PATIENCE)).submit()
        expired = chain(first, since.partial().options(eta=0.3, expires=0.1)).submit()
        assert waited.get(PATIENCE) >= 0.29
        assert expired.wait(PATIENCE) is JobState.EXPIRED
        worker.end()
