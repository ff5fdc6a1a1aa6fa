"""One job wakes one of many idle workers, and no job waits for a worker that cannot take it.

The workers run maintenance once an hour, so only a wake-up can start a job.
"""

from __future__ import annotations

import random
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from queue import SimpleQueue
from typing import Any, TypeVar

import pytest
import redis
from tests import services
from tests.engine.transports.redis.redis_tools import open_store
from tests.services.ports import HOST
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config, QueueConfig
from taskmq.testing.wrapper import TransportWrapper
from taskmq.transport import Reservation
from taskmq.transports.redis.lists import subscription
from taskmq.worker import Worker
from taskmq.worker.flow.prefetch import Prefetch

R = TypeVar("R")
MODES = pytest.mark.parametrize("lua", ["on", "off"])
DOCUMENTED_ACL = (
    "resetchannels ~{taskmq}:* &{taskmq}:* -@all +@read +@write +@connection +@pubsub "
    "+@scripting +time"
)


class Counting(TransportWrapper):
    exchanges = 0

    def around(self, operation: str, call: Callable[[], R]) -> R:
        self.exchanges += operation == "exchange"
        return call()


class Fleet:
    """Workers with one slot each, in threads, each with its own connections."""

    def __init__(self, url: str, client: redis.Redis, stack: ExitStack) -> None:
        self.url, self.redis, self._stack = url, client, stack
        self.started: SimpleQueue[str] = SimpleQueue()
        self.may_finish = threading.Semaphore(0)
        self.workers: dict[str, Worker] = {}
        self._stores: list[Counting] = []
        self.tasks = self._app("producer", open_store(url)).tasks

    def _app(self, name: str, store: Any, **settings: Any) -> App:
        config = Config(**{"concurrency": 1, "idle_interval": 3600, **settings})
        app = self._stack.enter_context(App(config, transport=store))
        self._stack.callback(store.close)

        def hold() -> None:
            self.started.put(name)
            assert self.may_finish.acquire(timeout=PATIENCE)

        app.task(name="quick")(lambda: name)
        app.task(name="hold")(hold)
        if "lua=off" not in self.url:
            app.task(name="exclusive", concurrency_limit=1)(hold)
        return app

    def add(self, count: int, url: str = "", **settings: Any) -> None:
        for _ in range(count):
            name, store = f"w{len(self.workers)}", Counting(open_store(url or self.url))
            worker = self.workers[name] = Worker(self._app(name, store, **settings), name=name)
            thread = threading.Thread(target=worker.run)
            thread.start()
            self._stack.callback(thread.join, PATIENCE)
            self._stack.callback(self.may_finish.release, 100)
            self._stack.callback(worker.stop)
            self._stores.append(store)
            wait_for(lambda store=store: store.exchanges, "the worker's first exchange")

    def login(self, user: str, rights: str) -> str:
        """The URL for a new user."""
        self.redis.execute_command("ACL", "SETUSER", user, "on", ">secret", *rights.split())
        return self.url.replace("://", f"://{user}:secret@")

    @property
    def exchanges(self) -> int:
        return sum(store.exchanges for store in self._stores)

    def listeners(self) -> int:
        return self.redis.pubsub_numsub("{taskmq}:queue:default")[0][1]

    def settle(self, standing_by: int, listening: int = 1) -> None:
        def is_settled() -> bool:
            blocked = self.redis.info("clients")["blocked_clients"]
            return (blocked, self.listeners()) == (standing_by, listening)

        wait_for(is_settled, f"{standing_by} workers on standby")

    def run(self, **options: Any) -> str:
        """The worker that has run a job."""
        return self.tasks["quick"].submit(**options).get(PATIENCE)

    def starts(self, count: int) -> set[str]:
        return {self.started.get(timeout=PATIENCE) for _ in range(count)}


@pytest.fixture
def server(start_service: Callable[..., Any]) -> services.Redis:
    return start_service(services.Redis)


@pytest.fixture
def stack(server: services.Redis) -> Iterator[ExitStack]:
    with ExitStack() as made:
        yield made


@pytest.fixture
def lua() -> str:
    return "on"


@pytest.fixture
def fleet(server: services.Redis, stack: ExitStack, lua: str) -> Fleet:
    client = stack.enter_context(redis.Redis.from_url(server.url))
    return Fleet(f"{server.url}?lua={lua}", client, stack)


@pytest.fixture
def no_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only a handover can end a worker's standby. So the lock must not expire either: that pushes
    no token."""
    monkeypatch.setattr(subscription, "LOCK_TTL", 3600.0)
    monkeypatch.setattr(subscription, "SUSPENSION", 3600.0)
    monkeypatch.setattr(subscription, "MIN_BLOCK", 3600.0)
    monkeypatch.setattr(subscription, "MAX_BLOCK", 3600.0)


@pytest.fixture
def slow_holders_stay(monkeypatch: pytest.MonkeyPatch) -> None:
    """A holder whose exchange is slow keeps the lock. Otherwise it hands over twice, which wakes
    more workers, and can leave two of them listening until the next job."""
    monkeypatch.setattr(subscription, "MAX_BUSY", 3600.0)


@pytest.mark.extended_cases("None-off", "0.05-on")
@MODES
@pytest.mark.parametrize("delay", [None, 0.05])
@pytest.mark.usefixtures("no_timeouts", "slow_holders_stay")
def test_a_job_costs_a_few_exchanges_and_workers_take_turns(
    fleet: Fleet, delay: float | None
) -> None:
    fleet.add(8)
    fleet.settle(7)
    before, names = fleet.exchanges, set()
    for _ in range(6):
        names.add(fleet.run(eta=delay))
        fleet.settle(7)
    assert fleet.exchanges - before <= 6 * 5  # a broadcast takes more than 8 for each
    assert len(names) >= 3


def who_runs(fleet: Fleet, count: int) -> list[str]:
    names = []
    for _ in range(count):
        fleet.settle(2)
        names.append(fleet.run())
    return names


@MODES
@pytest.mark.usefixtures("no_timeouts", "slow_holders_stay")
def test_a_worker_with_short_jobs_keeps_its_turn_until_it_is_full(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subscription, "TURN", 3600.0)
    monkeypatch.setattr(Prefetch, "has_short_jobs", True)
    monkeypatch.setattr(Prefetch, "_per_slot", lambda self: 0)
    fleet.add(3, concurrency=3)
    assert len(set(who_runs(fleet, 6))) == 1
    for _ in range(9):
        fleet.tasks["hold"].submit()
        fleet.starts(1)


@pytest.mark.parametrize(("turn", "has_short_jobs"), [(0.0, True), (3600.0, False)])
@pytest.mark.usefixtures("no_timeouts", "slow_holders_stay")
def test_a_late_or_long_job_ends_the_turn(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch, turn: float, has_short_jobs: bool
) -> None:
    monkeypatch.setattr(subscription, "TURN", turn)
    monkeypatch.setattr(Prefetch, "has_short_jobs", has_short_jobs)
    fleet.add(3, concurrency=3)
    assert len(set(who_runs(fleet, 6))) > 1


@pytest.mark.usefixtures("no_timeouts", "slow_holders_stay")
def test_a_new_listener_reclaims_a_lease_that_ends(fleet: Fleet) -> None:
    fleet.add(3)
    fleet.settle(2)
    with closing(open_store(fleet.url)) as store:
        store.pause("default", by="test")
        job = fleet.tasks["quick"].submit()
        fleet.redis.delete("{taskmq}:paused")  # a resumption that wakes no worker
        store.reserve(Reservation(queues={"default": 1}, worker="dead", lease=1.0, limit=1))
    fleet.run()  # passes the turn on
    assert job.get(PATIENCE) in fleet.workers


@MODES
@pytest.mark.usefixtures("no_timeouts")
def test_no_wake_up_is_lost_in_a_race_with_a_handover(fleet: Fleet) -> None:
    fleet.add(3)
    fleet.add(2, concurrency=3)
    draw = random.Random(53)
    for _ in range(60):
        etas = draw.choices([None, None, 0.001, 0.005], k=draw.randint(1, 4))
        jobs = [fleet.tasks["quick"].submit(eta=eta) for eta in etas]
        assert all(job.get(PATIENCE) for job in jobs)


@MODES
@pytest.mark.usefixtures("no_timeouts")
def test_a_burst_reaches_every_free_worker(fleet: Fleet) -> None:
    fleet.add(5)
    for delay in (None, 0.05):
        fleet.settle(4)
        jobs = [fleet.tasks["hold"].submit(eta=delay) for _ in range(5)]
        assert len(fleet.starts(5)) == 5
        fleet.may_finish.release(5)
        for job in jobs:  # or a job of the next round could take its permit
            job.get(PATIENCE)


@pytest.mark.usefixtures("no_timeouts")
def test_the_last_free_worker_gets_every_job(fleet: Fleet) -> None:
    fleet.add(4)
    fleet.tasks["hold"].submit_many([()] * 3)
    (free,) = fleet.workers.keys() - fleet.starts(3)
    assert {fleet.run() for _ in range(5)} == {free}


@pytest.mark.usefixtures("no_timeouts", "slow_holders_stay")
def test_a_freed_concurrency_slot_and_a_resumed_queue_wake_a_worker(fleet: Fleet) -> None:
    fleet.add(4)
    fleet.tasks["exclusive"].submit_many([()] * 2)
    fleet.workers[fleet.starts(1).pop()].stop()  # so it frees the slot and takes nothing
    fleet.may_finish.release(2)
    assert fleet.starts(1)
    with closing(open_store(fleet.url)) as store:
        store.pause("default", by="test")
        job = fleet.tasks["quick"].submit()
        fleet.settle(2)
        store.resume("default")
    assert job.get(PATIENCE)


@pytest.mark.usefixtures("no_timeouts")
def test_workers_that_drain_or_have_stopped_pass_their_turn_on(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    ask = subscription.Subscription._ask

    def stay_in_line(self: Any, commands: Any, *rest: Any) -> list[Any]:
        """A token that arrives while a worker disconnects is lost, which only a timeout repairs."""
        while True:
            with suppress(subscription._ClosedError):
                return ask(self, commands, *rest)
            commands = []

    monkeypatch.setattr(subscription.Subscription, "_ask", stay_in_line)
    fleet.add(6, concurrency=2)
    fleet.settle(5)
    fleet.tasks["hold"].submit()
    (draining,) = fleet.starts(1)
    *stopped, last = fleet.workers.keys() - {draining}
    for name in (draining, *stopped[:2]):
        fleet.workers[name].stop()
    assert {fleet.run() for _ in range(8)} <= {*stopped[2:], last}


@pytest.mark.parametrize("is_frozen", [True, False])
@pytest.mark.usefixtures("slow_holders_stay")
def test_a_frozen_or_killed_listener_is_replaced(
    fleet: Fleet, server: services.Redis, start_service: Callable[..., Any], is_frozen: bool
) -> None:
    """Its successor also finds the deadline that only the lost worker could know."""
    proxy = start_service(services.Proxy, server)
    fleet.add(1, proxy.through(fleet.login("first", "~* &* +@all")))
    fleet.add(2)

    def is_first_listening() -> bool:
        fleet.run()
        fleet.settle(2)
        clients = fleet.redis.client_list()
        return any((each["user"], each["sub"]) == ("first", "2") for each in clients)

    wait_for(is_first_listening, "the first worker's turn")
    if is_frozen:
        proxy.stall()
    else:
        proxy.refuse()
        proxy.reset()
    assert fleet.run(eta=0.05) != "w0"
    proxy.heal()


def test_a_lost_lock_and_token_strand_no_job(fleet: Fleet) -> None:
    fleet.add(3)
    fleet.settle(2)
    fleet.redis.flushall()
    fleet.tasks["hold"].submit_many([()] * 3)
    assert len(fleet.starts(3)) == 3


@MODES
@pytest.mark.usefixtures("no_timeouts", "slow_holders_stay")
def test_a_listener_does_not_renew_the_lock_of_another_worker(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subscription, "RENEW_INTERVAL", 0.01)
    fleet.add(3)
    fleet.settle(2)
    (lock,) = fleet.redis.keys("*:watcher:*")
    fleet.redis.pexpire(lock, 60_000)
    wait_for(lambda: fleet.redis.pttl(lock) > 60_000, "a renewal by the owner")
    fleet.redis.set(lock, "another worker")  # as after a failover that has lost the lock
    wait_for(lambda: not fleet.listeners() or fleet.redis.pttl(lock) > 0, "the next renewal")
    assert fleet.redis.pttl(lock) == -1
    fleet.settle(3, listening=0)


@pytest.mark.usefixtures("no_timeouts")
def test_workers_listen_for_themselves_after_a_lost_connection(fleet: Fleet) -> None:
    fleet.add(3)
    fleet.settle(2)
    fleet.redis.client_kill_filter(_type="pubsub")
    fleet.settle(0, listening=3)
    assert fleet.run(eta=0.05)


@pytest.mark.extended_cases("lpush")
@pytest.mark.parametrize("denied", ["blpop", "lpush", "pubsub"])
@pytest.mark.usefixtures("no_timeouts")
def test_every_worker_listens_if_the_server_refuses_a_command(fleet: Fleet, denied: str) -> None:
    fleet.add(3, fleet.login("app", f"{DOCUMENTED_ACL} -{denied}"))
    fleet.tasks["hold"].submit_many([()] * 3)
    assert len(fleet.starts(3)) == 3


@pytest.mark.usefixtures("no_timeouts", "slow_holders_stay")
def test_the_documented_permissions_suffice(fleet: Fleet) -> None:
    fleet.add(3, fleet.login("app", DOCUMENTED_ACL))
    fleet.settle(2)
    assert fleet.run()
    fleet.settle(2)
    assert fleet.run()


def test_workers_drain_a_full_server(fleet: Fleet) -> None:
    fleet.add(3)
    fleet.settle(2)
    fleet.tasks["hold"].submit_many([()] * 3, eta=0.3)
    fleet.redis.config_set("maxmemory", 1)
    assert len(fleet.starts(3)) == 3


@pytest.mark.usefixtures("no_timeouts")
def test_workers_with_quotas_or_without_resp3_listen_beside_the_group(fleet: Fleet) -> None:
    """So do workers of earlier releases, which subscribe as those without RESP3 do."""
    fleet.add(3)
    fleet.add(1, concurrency=4, queues={"default": QueueConfig(max_running=1)})
    fleet.add(1, f"{fleet.url}&protocol=2")
    fleet.settle(2, listening=3)
    fleet.tasks["hold"].submit_many([()] * 5)
    assert len(fleet.starts(5)) == 5


@pytest.mark.usefixtures("no_timeouts", "slow_holders_stay")
def test_the_keys_of_the_lock_expire(fleet: Fleet) -> None:
    fleet.add(3)
    fleet.settle(2)
    assert fleet.redis.pttl(*fleet.redis.keys("*:watcher:*")) > 0
    fleet.tasks["hold"].submit_many([()] * 3)
    fleet.starts(3)
    (tokens,) = wait_for(lambda: fleet.redis.keys("*:handover:*"), "a token")

    def has_one_expiring_token() -> bool:  # a worker that has just filled up may still pass it on
        length, ttl = fleet.redis.pipeline().llen(tokens).ttl(tokens).execute()
        return length == 1 and ttl > 0

    wait_for(has_one_expiring_token, "one token that expires")


@pytest.mark.usefixtures("no_timeouts")
def test_workers_take_turns_on_a_cluster(start_service: Callable[..., Any]) -> None:
    cluster = start_service(services.RedisCluster, replicas=0)
    with ExitStack() as own:
        client = own.enter_context(redis.Redis(port=cluster.owner("{taskmq}").port, host=HOST))
        fleet = Fleet(cluster.url, client, own)
        fleet.add(3)
        fleet.settle(2)
        fleet.tasks["hold"].submit_many([()] * 3)
        assert len(fleet.starts(3)) == 3
