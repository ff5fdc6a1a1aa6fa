"""The gate of dedup keys, through executors, workers, stores and killed processes."""

import asyncio
import importlib
import os
import signal
import sqlite3
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import pytest
from tests.launcher import Process, run_command
from tests.waiting import PATIENCE, wait_for, whole_lines

from taskmq import (
    App,
    Call,
    Config,
    ConfigError,
    Dependency,
    JobSkipped,
    JobState,
    Result,
    Retry,
    Transport,
    current_task,
)
from taskmq.errors import RejectJob, TransportUnavailable
from taskmq.events import CollectingSink, JobDropped
from taskmq.execution.dedup import Dedup
from taskmq.execution.executor import Executor, Outcome
from taskmq.jobs.envelope import load
from taskmq.plugins import open_transport
from taskmq.records import Failure
from taskmq.testing import FakeClock
from taskmq.testing.wrapper import TransportWrapper
from taskmq.transport import Ack, DeadLetter, Defer, Delivery, Nack, Reservation
from taskmq.worker import Worker

DAY = 86_400.0


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture(params=["memory", "sqlite"])
def app(request: pytest.FixtureRequest, tmp_path: Path, clock: FakeClock) -> Iterator[App]:
    url = "memory://" if request.param == "memory" else f"sqlite:///{tmp_path}/jobs.db"
    with App(Config(transport=url, pool="solo"), clock=clock) as app:
        yield app


def work(app: App) -> Any:
    return Worker(app).run_until_idle(PATIENCE)


Task = Callable[..., Any]


def counting(app: App, **policy: Any) -> tuple[Any, list[str]]:
    """A task, and the ids of the jobs that ran."""
    ran: list[str] = []

    def count(order: int = 1) -> int:
        ran.append(current_task().id)
        return order

    return app.task(name="count", **policy)(count), ran


def skipped(result: Result[Any]) -> bool:
    with pytest.raises(JobSkipped, match="another job with its dedup key"):
        result.get(0)
    return result.state is JobState.SUCCEEDED


# -- what it promises ----------------------------------------------------------------------------


def test_one_of_several_runs_and_the_others_are_skipped(app: App) -> None:
    count, ran = counting(app, dedup="order:{order}")
    sink = CollectingSink()
    app.add_sink(sink)
    results = [count.delay(7), count.delay(7), count.delay(8), count.delay(order=7)]
    work(app)
    assert ran == [results[0].id, results[2].id]
    assert results[0].get(0) == 7
    assert skipped(results[1])
    assert skipped(results[3])
    dropped = [event for event in sink.events if isinstance(event, JobDropped)]
    assert [(event.job_id, event.reason) for event in dropped] == [
        (results[1].id, "duplicate"),
        (results[3].id, "duplicate"),
    ]


def test_the_dedup_window_starts_at_the_success(app: App, clock: FakeClock) -> None:
    count, ran = counting(app, dedup="order:{order}", dedup_ttl=100.0)
    count.delay()
    work(app)
    clock.advance(99.9)
    assert skipped(_worked(app, count.delay()))
    clock.advance(0.1)
    count.delay()
    work(app)
    assert len(ran) == 2


def _worked(app: App, result: Result[Any]) -> Result[Any]:
    work(app)
    return result


def test_a_call_may_bring_its_own_key_and_window(app: App, clock: FakeClock) -> None:
    count, ran = counting(app)
    call = count.call().options(dedup="mine", dedup_ttl=10)
    first, second = call.submit(), call.submit()
    envelope = load(app.transport.get([first.id])[0].envelope)  # type: ignore[union-attr]  # it is there
    assert (envelope.dedup, envelope.dedup_ttl) == ("mine", 10.0)
    work(app)
    clock.advance(10)
    call.submit()
    work(app)
    assert len(ran) == 2
    assert skipped(second)


def test_a_literal_key_matches_a_template_but_no_other_lease(app: App) -> None:
    count, ran = counting(app, dedup="k{order}")
    assert app.transport.acquire("k1", "somebody", 1000)
    count.delay(1)
    late = count.call(2).options(dedup="k1").submit()
    work(app)
    assert len(ran) == 1
    assert skipped(late)


def test_retries_of_the_claiming_job_are_not_skipped(app: App, clock: FakeClock) -> None:
    attempts: list[int] = []

    @app.task(
        name="flaky", dedup="{{k}}", retry=Retry(base=50_000.0, max_delay=50_000, jitter=False)
    )
    def flaky() -> str:
        attempts.append(current_task().attempt)
        if len(attempts) == 1:
            raise ValueError("once")
        return "done"

    first = flaky.delay()
    work(app)
    clock.advance(49_999)
    second = flaky.delay()  # while the first waits for its next attempt
    work(app)
    assert skipped(second)
    clock.advance(1)
    work(app)
    assert (attempts, first.get(0)) == ([1, 2], "done")


def test_a_dead_letter_frees_its_key(app: App) -> None:
    fail = [True]

    @app.task(name="t", dedup="{{k}}")
    def t() -> str:
        if fail[0]:
            raise ValueError("no")
        return "done"

    first = t.delay()
    work(app)
    assert first.state is JobState.FAILED
    fail[0] = False
    second = t.delay()
    work(app)
    assert second.get(0) == "done"
    app.dead_letters.replay(first.id)  # what was to be done is done
    work(app)
    assert skipped(first)


@pytest.mark.parametrize("how", [RejectJob("no"), "revoked"])
def test_every_terminal_failure_frees_the_key(app: App, how: Any) -> None:
    ended: list[str] = []

    @app.task(name="t", dedup="{{k}}")
    def t() -> str:
        if not ended:
            ended.append("x")
            if isinstance(how, RejectJob):
                raise how
            context = current_task()
            app.transport.revoke([context.id])
            context.cancelled = True
            context.check_cancelled()
        return "done"

    t.delay()
    work(app)
    second = t.delay()
    work(app)
    assert second.get(0) == "done"


def test_jobs_that_depend_on_a_skipped_one_get_none(app: App) -> None:
    count, _ = counting(app, dedup="{{k}}")
    seen: list[Any] = []
    tell = app.task(name="tell")(seen.append)
    count.delay()
    work(app)
    duplicate = app.submit(msgspec.structs.replace(count.call(), feeds=True))
    app.submit(Call(tell, after=(Dependency(duplicate.id, into=0),)))
    work(app)
    assert seen == [None]


def test_an_unrenewed_claim_expires_after_two_leases(app: App, clock: FakeClock) -> None:
    """As of a job that was lost once too often: the store ends it, and knows nothing of keys."""
    count, ran = counting(app, dedup="{{k}}", max_deliveries=1)
    first = count.delay()
    (delivery,) = app.transport.reserve(_wanted())
    assert Dedup(app._runtime, lease=60.0).claim(delivery, load(delivery.envelope))
    clock.advance(61)  # its worker is lost
    work(app)
    assert first.state is JobState.FAILED
    early = count.delay()
    work(app)
    assert skipped(early)
    clock.advance(59)
    late = count.delay()
    work(app)
    assert ran == [late.id]


def _wanted(limit: int = 1) -> Reservation:
    return Reservation(queues={"default": 1}, worker="w", lease=60.0, limit=limit)


def test_a_redelivered_job_runs_despite_its_own_claim(app: App, clock: FakeClock) -> None:
    count, ran = counting(app, dedup="{{k}}")
    first = count.delay()
    (delivery,) = app.transport.reserve(_wanted())
    assert Dedup(app._runtime, lease=60.0).claim(delivery, load(delivery.envelope))
    clock.advance(61)
    work(app)
    assert ran == [first.id]


def test_expired_keys_are_deleted_from_the_store(tmp_path: Path, clock: FakeClock) -> None:
    store = open_transport(f"sqlite:///{tmp_path}/jobs.db", clock=clock)
    for number in range(50):
        store.acquire(f"dedup:{number}", "job", 10.0)
    clock.advance(10)
    store.maintain()
    with closing(sqlite3.connect(tmp_path / "jobs.db")) as connection:
        assert connection.execute("SELECT count(*) FROM leases").fetchone() == (0,)
    store.close()


# -- renewing ------------------------------------------------------------------------------------


class Job:
    def __init__(self, delivery: Delivery) -> None:
        self.delivery = delivery


def test_a_long_job_keeps_its_claim(app: App, clock: FakeClock) -> None:
    count, _ = counting(app, dedup="{{k}}")
    plain = app.task(name="plain")(lambda: None)
    count.delay()
    count.delay()
    plain.delay()
    first, second, third = app.transport.reserve(_wanted(3))
    dedup = Dedup(app._runtime, lease=60.0)
    assert dedup.claim(first, load(first.envelope))
    running = {each.job_id: Job(each) for each in (first, third)}
    for _ in range(5):
        clock.advance(100)
        dedup.renew(running)
        assert not dedup.claim(second, load(second.envelope))
    clock.advance(121)
    assert dedup.claim(second, load(second.envelope))
    dedup.renew(running)  # somebody else has it: it is said, and nothing more
    assert not dedup.claim(first, load(first.envelope))


def test_a_renewal_never_shortens_the_window(clock: FakeClock) -> None:
    """A renewal that is under way when the job ends is over before its claim is closed."""
    inner = open_transport("memory://", clock=clock)
    renewing, go_on = threading.Event(), threading.Event()

    class Slow(TransportWrapper):
        slow = False

        def acquire(self, name: str, owner: str, ttl: float) -> bool:
            if self.slow and ttl < DAY:
                renewing.set()
                assert go_on.wait(PATIENCE)
            return self.inner.acquire(name, owner, ttl)

    store = Slow(inner)
    app = App(Config(), transport=store, clock=clock)
    count, _ = counting(app, dedup="{{k}}")
    count.delay()
    (delivery,) = store.reserve(_wanted())
    dedup, envelope = Dedup(app._runtime, lease=60.0), load(delivery.envelope)
    assert dedup.claim(delivery, envelope)
    running = {delivery.job_id: Job(delivery)}
    store.slow = True
    threads = [threading.Thread(target=dedup.renew, args=[running])]
    threads[0].start()
    assert renewing.wait(PATIENCE)
    running.clear()
    threads.append(threading.Thread(target=dedup.close, args=[Ack(delivery), envelope]))
    threads[1].start()
    go_on.set()
    for thread in threads:
        thread.join(PATIENCE)
    clock.advance(DAY - 1)
    assert not store.acquire("dedup:5:count:{k}", "other", 1.0)
    dedup.renew(running)  # it runs no more: nothing happens


def test_the_claims_of_several_jobs_are_closed_at_the_same_time() -> None:
    all_closing = threading.Barrier(4, timeout=PATIENCE)

    class Distant(TransportWrapper):
        def acquire(self, name: str, owner: str, ttl: float) -> bool:
            if ttl == DAY:
                all_closing.wait()
            return self.inner.acquire(name, owner, ttl)

    with App(Config(concurrency=4), transport=Distant(open_transport("memory://"))) as app:
        count, _ = counting(app, dedup="{order}")
        count.submit_many([(number,) for number in range(4)])
        assert work(app).succeeded == 4
    assert not all_closing.broken


def test_a_job_on_postgres_costs_three_statements_and_one_row(
    postgres_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with App(Config(transport=postgres_url, pool="solo")) as app:
        count, _ = counting(app, dedup="{order}")
        count.submit_many([(number,) for number in range(5)])
        database = app.transport.database
        call, names = database.call, []

        def counted(query: str, values: Any = (), *rest: Any, **options: Any) -> Any:
            if "taskmq.leases" in query and values["name"].startswith("dedup:"):
                names.append(values["name"])
            return call(query, values, *rest, **options)

        monkeypatch.setattr(database, "call", counted)
        assert work(app).succeeded == 5
        assert len(names) == 15
        assert call("SELECT count(*) FROM taskmq.leases WHERE name ~ '^dedup:'") == [(5,)]


# -- a store that does not answer ----------------------------------------------------------------


class Broken(TransportWrapper):
    error: Exception | None = None

    def acquire(self, name: str, owner: str, ttl: float) -> bool:
        if self.error is not None:
            raise self.error
        return self.inner.acquire(name, owner, ttl)

    def surrender(self, name: str, owner: str) -> bool:
        if self.error is not None:
            raise self.error
        return self.inner.surrender(name, owner)


def broken(clock: FakeClock) -> tuple[App, Broken]:
    store = Broken(open_transport("memory://", clock=clock))
    return App(Config(), transport=store, clock=clock), store


def _delivered(app: App, store: Transport) -> Delivery:
    (delivery,) = store.reserve(_wanted())
    return delivery


def test_a_job_does_not_start_if_the_claim_cannot_be_checked(clock: FakeClock) -> None:
    app, store = broken(clock)
    count, ran = counting(app, dedup="{{k}}")
    count.delay()
    store.error = TransportUnavailable("no answer")
    delivery = _delivered(app, store)
    outcome = Executor(app._runtime).execute(delivery)
    assert isinstance(outcome.settlement, Defer)
    assert ran == []
    app._runtime.deny_transport("a child has no store")
    outcome = Executor(app._runtime).execute(delivery)
    assert isinstance(outcome.settlement, DeadLetter)
    assert outcome.settlement.reason == "dedup_unavailable"
    assert outcome.settlement.failure.message == "a child has no store"


def test_a_success_is_acked_even_if_the_claim_update_fails(clock: FakeClock) -> None:
    app, store = broken(clock)

    @app.task(name="t", dedup="{{k}}")
    def t() -> str:
        store.error = TransportUnavailable("no answer")
        return "done"

    t.delay()
    outcome = Executor(app._runtime).execute(_delivered(app, store))
    assert isinstance(outcome.settlement, Ack)


def test_arguments_that_do_not_fit_free_the_key(clock: FakeClock) -> None:
    app, store = broken(clock)
    t = app.task(name="t", dedup="{{k}}")(lambda x: None)
    t.call(1).submit()
    (delivery,) = store.reserve(_wanted())
    envelope = msgspec.json.decode(delivery.envelope)
    envelope["args"] = []
    delivery = msgspec.structs.replace(delivery, envelope=msgspec.json.encode(envelope))
    outcome = Executor(app._runtime).execute(delivery)
    assert isinstance(outcome.settlement, Defer)
    assert outcome.settlement.park == "arguments_do_not_fit"
    assert store.acquire("dedup:1:t:{k}", "other", 1.0)


def test_a_lost_lease_leaves_the_claim_to_the_next_holder(clock: FakeClock) -> None:
    app, store = broken(clock)

    @app.task(name="t", dedup="{{k}}")
    def t() -> None:
        context = current_task()
        context.is_reclaimed = context.cancelled = True
        context.check_cancelled()

    t.delay()
    Executor(app._runtime).execute(_delivered(app, store))
    assert not store.acquire("dedup:1:t:{k}", "other", 1.0)


def test_a_lost_child_frees_the_claim_only_at_its_last_delivery(clock: FakeClock) -> None:
    app, store = broken(clock)
    count, _ = counting(app, dedup="{{k}}", max_deliveries=2)
    count.delay()
    delivery = _delivered(app, store)
    dedup = Dedup(app._runtime, lease=60.0)
    told: list[Outcome] = []
    done = dedup.closing(told.append)
    child = Dedup(app._runtime, lease=60.0, closes=False)
    assert child.claim(delivery, load(delivery.envelope))
    child.close(DeadLetter(delivery, "error", Failure(type="E")), load(delivery.envelope))
    assert not store.acquire("dedup:5:count:{k}", "other", 1.0)
    done(Outcome(Ack(delivery), 0.0))  # was skipped: nothing is closed
    done(Outcome(Nack(delivery), 1.0))
    assert not store.acquire("dedup:5:count:{k}", "other", 1.0)
    last = msgspec.structs.replace(delivery, reclaims=1)
    done(Outcome(Nack(last), 1.0))
    done(Outcome(Ack(delivery), 0.0))  # now that the key is free, it must stay so
    assert store.acquire("dedup:5:count:{k}", "other", 1.0)
    assert len(told) == 4


# -- other ways to run ---------------------------------------------------------------------------


def test_options_are_checked() -> None:
    app = App(Config(transport="memory://"))
    with pytest.raises(ConfigError, match="dedup names 'ordr', which is not a parameter"):
        counting(app, dedup="{ordr}")
    with pytest.raises(ConfigError, match="dedup_ttl must be > 0"):
        app.task(dedup="{{k}}", dedup_ttl=0)(lambda: None)
    with pytest.raises(ConfigError, match="dedup must be a non-empty"):
        app.task(name="x")(lambda: None).call().options(dedup="")


def test_dedup_works_in_eager_mode() -> None:
    app = App(Config(eager=True))
    count, ran = counting(app, dedup="{{k}}")
    assert count.delay().get() == 1
    assert skipped(count.delay())
    assert len(ran) == 1


@pytest.mark.parametrize("store", ["memory://", "sqlite:///{}/jobs.db"])
def test_dedup_works_for_async_tasks(tmp_path: Path, store: str) -> None:
    app = App(Config(transport=store.format(tmp_path), pool="asyncio", concurrency=8))
    ran: list[str] = []

    @app.task(name="t", dedup="{key}")
    async def t(key: str) -> str:
        ran.append(key)
        await asyncio.sleep(0.05)
        return key

    results = [t.delay(key) for key in "aabbbc"]
    work(app)
    assert sorted(ran) == ["a", "b", "c"]
    assert sum(result.record.result.codec == "skipped" for result in results) == 3  # type: ignore[union-attr]  # they are there
    app.close()


def test_concurrent_threads_run_each_key_once(tmp_path: Path) -> None:
    app = App(Config(transport=f"sqlite:///{tmp_path}/jobs.db", concurrency=8))
    count, ran = counting(app, dedup="{order}")
    for order in [*range(10)] * 5:
        count.delay(order)
    report = work(app)
    assert len(ran) == 10
    assert report.succeeded == 50
    app.close()


# -- killed --------------------------------------------------------------------------------------


@pytest.fixture
def shared(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[App]:
    """The app of `dedup_app`, in a folder of its own."""
    monkeypatch.setenv("DEDUP_FOLDER", str(tmp_path))
    if request.node.get_closest_marker("slow"):
        monkeypatch.setenv("DEDUP_LEASE", "2.0")
    monkeypatch.syspath_prepend(str(Path(__file__).parent))
    sys.modules.pop("dedup_app", None)
    app: App = importlib.import_module("dedup_app").app
    yield app
    app.close()
    sys.modules.pop("dedup_app", None)


def start_worker(folder: Path, *arguments: str) -> Process:
    return Process(
        [sys.executable, "-m", "taskmq", "-A", "dedup_app:app", "worker", *arguments],
        env={**os.environ, "PYTHONPATH": Path(sys.modules["dedup_app"].__file__).parent},
        cwd=folder,
    )


def log_of(folder: Path) -> list[str]:
    return whole_lines(folder / "log")


@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_a_job_killed_after_claiming_reruns_and_its_duplicate_is_skipped(
    shared: App, tmp_path: Path, pool: str
) -> None:
    """The job's own redelivery passes, and the other job with the key is skipped."""
    first = shared.tasks["slow"].delay(1, 3600.0)
    worker = start_worker(tmp_path, "-P", pool, "-c", "2")
    wait_for(lambda: len(log_of(tmp_path)) == 1)
    worker.send(signal.SIGKILL)
    worker.wait(PATIENCE)
    assert log_of(tmp_path) == [f"begin {first.id}"]
    # An edited replay would be another way to make it end: here its claim is looked at.
    assert not shared.transport.acquire("dedup:4:slow:slow:1", "another", 1.0)
    wait_for(lambda: shared.transport.acquire("dedup:4:slow:slow:1", "another", 0.01))


@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_only_the_killed_job_runs_again(shared: App, tmp_path: Path, pool: str) -> None:
    deadly = shared.tasks["deadly"]
    first = deadly.delay(1, 1)
    worker = start_worker(tmp_path, "-P", pool, "-c", "1")
    second = deadly.delay(1, 1)
    if pool == "threads":
        worker.wait(PATIENCE)
        worker = start_worker(tmp_path, "-P", pool, "-c", "1")
    try:
        assert first.wait(PATIENCE) is JobState.SUCCEEDED
        assert second.wait(PATIENCE) is JobState.SUCCEEDED
    finally:
        worker.terminate()
        worker.wait(PATIENCE)
    ran = {line.split()[1] for line in log_of(tmp_path)}
    assert len(ran) == 1
    assert sum(result.record.result.codec == "skipped" for result in (first, second)) == 1  # type: ignore[union-attr]  # they are there


def test_a_job_that_kills_its_workers_too_often_frees_its_key(shared: App, tmp_path: Path) -> None:
    deadly = shared.tasks["deadly"]
    first = deadly.delay(1, 2)
    worker = start_worker(tmp_path, "-P", "processes", "-c", "1")
    try:
        assert first.wait(PATIENCE) is JobState.FAILED
        second = deadly.delay(1, 2)
        assert second.get(PATIENCE) == "done"
    finally:
        worker.terminate()
        worker.wait(PATIENCE)


@pytest.mark.slow
def test_a_long_job_keeps_other_workers_out(shared: App, tmp_path: Path) -> None:
    """It runs for twice as long as a claim that is not renewed, while others knock."""
    slow = shared.tasks["slow"]
    first = slow.delay(1, 8.0)
    workers = [start_worker(tmp_path, "-P", pool, "-c", "1") for pool in ("threads", "processes")]
    try:
        wait_for(lambda: len(log_of(tmp_path)) == 1)
        others = []
        while not first.record.finished_at:  # type: ignore[union-attr]  # it is there
            others.append(slow.delay(1, 0.0))
            assert others[-1].wait(PATIENCE) is JobState.SUCCEEDED
            time.sleep(0.3)
    finally:
        for worker in workers:
            worker.terminate()
            worker.wait(PATIENCE)
    assert [line.split()[0] for line in log_of(tmp_path)] == ["begin", "end"]
    assert len(others) > 5


def test_a_job_shows_its_key_and_that_it_was_skipped(shared: App, tmp_path: Path) -> None:
    first = shared.tasks["pay"].delay(1)
    work(shared)
    second = shared.tasks["pay"].delay(1)
    assert first.state is JobState.SUCCEEDED
    command = [sys.executable, "-m", "taskmq", "-A", "dedup_app:app", "inspect", second.id]
    environ = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    for expected in ("pay:1", "skipped, another job has done the work"):
        run = run_command(command, env=environ, timeout=PATIENCE, preload="taskmq")
        assert expected in run.stdout, run.stdout + run.stderr
        work(shared)


def test_a_worker_without_a_shared_store_explains_the_dedup_error(tmp_path: Path) -> None:
    """Children of the processes pool cannot ask a store of one process."""
    app = App(Config(transport="memory://", pool="processes", start_method="fork", concurrency=1))
    count, ran = counting(app, dedup="{{k}}")
    result = count.delay()
    with pytest.raises(ConfigError, match="task 'count' has a dedup key, and the store memory://"):
        work(app)
    assert ran == []
    result.revoke()
