"""What every pool promises: order, exactly one fate per delivery, isolation, an end."""

import contextvars
import random
import threading
from collections.abc import Callable

import msgspec
import pytest
from tests.waiting import PATIENCE

from taskmq import App, Config, Task
from taskmq.errors import ConfigError
from taskmq.execution.executor import Outcome
from taskmq.pools import Pool, SoloPool, ThreadPool, make_pool
from taskmq.transport import Ack, Delivery
from taskmq.worker import Worker

pytestmark = pytest.mark.unit

FIRST = Delivery(
    job_id="0",
    queue="default",
    priority=0,
    envelope=b"{}",
    token=1,
    attempt=1,
    deliveries=1,
    reclaims=0,
    yields=0,
    lease_until=0.0,
)


def deliveries(count: int) -> list[Delivery]:
    return [msgspec.structs.replace(FIRST, job_id=str(number)) for number in range(count)]


class Finished:
    """Collects job ids of outcomes, and tells when there are as many as expected."""

    def __init__(self, expected: int) -> None:
        self.ids: list[str] = []
        self.all = threading.Event()
        self._expected = expected

    def __call__(self, outcome: Outcome) -> None:
        self.ids.append(outcome.settlement.delivery.job_id)
        if len(self.ids) >= self._expected:
            self.all.set()


def ack(delivery: Delivery) -> Outcome:
    return Outcome(Ack(delivery))


def blocking(started: threading.Event, release: threading.Event) -> Callable[[Delivery], Outcome]:
    def execute(delivery: Delivery) -> Outcome:
        started.set()
        assert release.wait(PATIENCE)
        return ack(delivery)

    return execute


@pytest.fixture(params=[SoloPool, lambda: ThreadPool(1), lambda: ThreadPool(4)])
def pool(request: pytest.FixtureRequest) -> Pool:
    made: Pool = request.param()
    return made


def test_every_delivery_ends_once(pool: Pool) -> None:
    done = Finished(1000)
    pool.start(ack, done)
    for batch in range(10):
        pool.submit(deliveries(1000)[batch * 100 : batch * 100 + 100])
        pool.turn()
    assert done.all.wait(PATIENCE)
    assert pool.stop(PATIENCE)
    assert sorted(done.ids) == sorted(d.job_id for d in deliveries(1000))


@pytest.mark.parametrize("make", [SoloPool, lambda: ThreadPool(1)])
def test_one_slot_keeps_the_order(make: Callable[[], Pool]) -> None:
    pool, done = make(), Finished(300)
    pool.start(ack, done)
    pool.submit(deliveries(300))
    pool.turn()
    assert done.all.wait(PATIENCE)
    assert pool.stop(PATIENCE)
    assert done.ids == [str(number) for number in range(300)]


@pytest.mark.parametrize("kind", ["solo", "threads"])
@pytest.mark.parametrize("shares", [False, True])
def test_context_variables_end_with_a_job_unless_its_task_shares_them(kind, shares) -> None:
    variable: contextvars.ContextVar[str] = contextvars.ContextVar("variable", default="clean")
    app, seen = App(Config(transport="memory://", pool=kind, concurrency=1)), list[str]()

    @app.register
    class Look(Task[[], None]):
        def run(self) -> None:
            seen.append(variable.get())
            variable.set("dirty")

    Look._taskmq_change(shares_context=shares)
    Look.submit_many([()] * 20)
    Worker(app).run_until_idle(PATIENCE)
    assert seen == ["clean"] + ["dirty" if shares else "clean"] * 19


def test_withdrawn_deliveries_never_start() -> None:
    pool, done = ThreadPool(1), Finished(1)
    started, release = threading.Event(), threading.Event()
    pool.start(blocking(started, release), done)
    pool.submit(deliveries(5))
    assert started.wait(PATIENCE)
    assert pool.unstarted() == 4
    assert [d.job_id for d in pool.withdraw()] == ["1", "2", "3", "4"]
    assert pool.unstarted() == 0
    release.set()
    assert pool.stop(PATIENCE)
    assert done.ids == ["0"]


def test_each_delivery_is_either_started_or_withdrawn() -> None:
    pool, done, withdrawn, total = ThreadPool(4), Finished(1), list[str](), 0
    pool.start(ack, done)
    chance = random.Random(7)
    for size in [chance.randint(1, 40) for _ in range(400)]:
        pool.submit([msgspec.structs.replace(FIRST, job_id=f"{total + n}") for n in range(size)])
        total += size
        if chance.random() < 0.5:
            withdrawn += [d.job_id for d in pool.withdraw()]
    withdrawn += [d.job_id for d in pool.withdraw()]
    assert pool.stop(PATIENCE)
    assert len(withdrawn) + len(done.ids) == total
    assert not set(withdrawn) & set(done.ids)


def test_all_slots_work_at_once() -> None:
    pool, done, barrier = ThreadPool(4), Finished(4), threading.Barrier(4)

    def execute(delivery: Delivery) -> Outcome:
        barrier.wait(PATIENCE)
        return ack(delivery)

    pool.start(execute, done)
    pool.submit(deliveries(4))
    assert done.all.wait(PATIENCE)
    assert pool.stop(PATIENCE)


def test_idle_slots_wake_for_later_work() -> None:
    pool = ThreadPool(3)
    done = Finished(200)
    pool.start(ack, done)
    for delivery in deliveries(200):
        pool.submit([delivery])
    assert done.all.wait(PATIENCE)
    assert pool.stop(PATIENCE)


def test_stop_reports_whether_jobs_are_still_running() -> None:
    pool, done = ThreadPool(2), Finished(1)
    started, release = threading.Event(), threading.Event()
    pool.start(blocking(started, release), done)
    pool.submit(deliveries(1))
    assert started.wait(PATIENCE)
    assert not pool.stop(0.01)
    release.set()
    assert done.all.wait(PATIENCE)
    assert pool.stop(PATIENCE)


def test_short_jobs_do_not_wait_behind_a_long_one_while_slots_are_idle() -> None:
    release = threading.Event()

    def execute(delivery: Delivery) -> Outcome:
        if delivery.job_id == "long":
            assert release.wait(PATIENCE)
        return ack(delivery)

    pool, done = ThreadPool(2), Finished(3)
    pool.start(execute, done)
    pool.submit([msgspec.structs.replace(FIRST, job_id="long"), *deliveries(3)])
    assert done.all.wait(PATIENCE / 2)
    release.set()
    assert pool.stop(PATIENCE)
    assert done.ids == ["0", "1", "2", "long"]


def test_another_slot_takes_over_when_the_active_one_runs_a_long_job() -> None:
    """And once more, if its successor meets one."""
    release = threading.Event()

    def execute(delivery: Delivery) -> Outcome:
        if delivery.job_id.startswith("long"):
            assert release.wait(PATIENCE)
        return ack(delivery)

    pool, done = ThreadPool(4), Finished(600)
    pool.start(execute, done)
    long = [msgspec.structs.replace(FIRST, job_id=f"long {number}") for number in range(3)]
    short = deliveries(600)
    pool.submit([*long[:1], *short[:200], *long[1:2], *short[200:400], *long[2:], *short[400:]])
    assert done.all.wait(PATIENCE / 2)
    release.set()
    assert pool.stop(PATIENCE)


def test_slots_have_names() -> None:
    pool, done, names = ThreadPool(1), Finished(1), list[str]()

    def execute(delivery: Delivery) -> Outcome:
        names.append(threading.current_thread().name)
        return ack(delivery)

    pool.start(execute, done)
    pool.submit(deliveries(1))
    assert done.all.wait(PATIENCE)
    assert pool.stop(PATIENCE)
    assert names == ["taskmq-slot-1"]


def test_solo_reports_outcomes_before_its_batch_ends() -> None:
    pool, done = SoloPool(), Finished(1)
    pool.start(lambda delivery: Outcome(Ack(delivery), runtime=1.0), done)
    pool.submit(deliveries(3))
    pool.turn()
    assert (done.ids, pool.unstarted()) == (["0"], 2)


def test_solo_has_one_slot_whatever_the_concurrency() -> None:
    assert make_pool("solo", 8).slots == 1
    assert make_pool("threads", 8).slots == 8


def test_unknown_pool_is_a_config_error() -> None:
    with pytest.raises(ConfigError, match="unknown pool 'fibres'"):
        make_pool("fibres", 1)
