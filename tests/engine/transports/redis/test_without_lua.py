"""The Redis store without scripts: detection, mixed modes, contention and refusals."""

from __future__ import annotations

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import msgspec
import pytest
from redis import Redis
from tests import services
from tests.engine.transports.redis.redis_tools import job, open_store, wanted
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config, JobState
from taskmq.codec import Payload
from taskmq.errors import ConfigError, SchemaMismatch, TransportError, TransportUnavailable
from taskmq.jobs.envelope import Dependency
from taskmq.jobs.limits import Limit
from taskmq.records import Failure, JobFilter
from taskmq.testing import FakeClock
from taskmq.transport import Ack, DeadLetter, Settled
from taskmq.transport.scans import JobScan
from taskmq.transports.redis import allows_scripting, from_url, parse
from taskmq.transports.redis.connections import DeadlineConnection
from taskmq.transports.redis.watch import transaction, working_set

MINIMAL_ACL = (
    "user app on >pw resetchannels ~{shop}:* &{shop}:* -@all "
    "+@read +@write +@connection +@pubsub +@transaction +time"
)
FAILURE = Failure(type="builtins.ValueError")


@pytest.fixture
def stores():
    with ExitStack() as stack:
        yield lambda url: stack.enter_context(closing(open_store(url)))


@pytest.fixture
def url(redis_without_lua_url):
    return redis_without_lua_url


def drain(store):
    done = []
    while deliveries := store.reserve(wanted(50)):
        assert set(store.settle([Ack(each) for each in deliveries])) == {Settled.DONE}
        done += [each.job_id for each in deliveries]
    return done


# -- choosing the mode -----------------------------------------------------------------------


@pytest.mark.parametrize(
    "arguments",
    [
        {"users": [services.NO_SCRIPTING]},
        {"users": ["user default on nopass ~* &* +@all -evalsha"]},
        {"options": {"rename-command": 'EVAL ""'}},
        {"options": {"rename-command": "EVALSHA hidden"}},
    ],
    ids=["acl", "acl-evalsha", "disabled", "renamed"],
)
def test_denied_scripting_is_detected(start_service, stores, arguments):
    server = start_service(services.Redis, **arguments)
    assert not allows_scripting(parse(server.url))
    with pytest.raises(TransportError, match="lua=off"):
        stores(f"{server.url}?lua=on&namespace=other").enqueue([job()])
    store, one = stores(server.url), job()
    store.enqueue([one])
    assert drain(store) == [one.envelope.id]
    assert not store.lua_enabled


def test_scripts_are_the_default_and_can_be_turned_off(redis_url, stores):
    assert allows_scripting(parse(redis_url))
    assert stores(redis_url).lua_enabled
    assert stores(redis_url).capabilities.limits
    assert not stores(f"{redis_url}?lua=off").capabilities.limits
    with pytest.raises(ConfigError, match="lua must be on, off or auto, got 'maybe'"):
        stores(f"{redis_url}?lua=maybe")


@pytest.mark.parametrize("users", [[], [services.NO_SCRIPTING]], ids=["allowed", "denied"])
def test_an_outage_selects_no_mode(start_service, stores, users):
    server = start_service(services.Redis, users=users)
    server.kill()
    store = stores(server.url)
    assert store.capabilities.durable
    with pytest.raises(TransportUnavailable):
        store.enqueue([job()])
    server.start()
    store.enqueue([job()])
    assert store.lua_enabled == store.capabilities.limits == (not users)


def test_opening_an_app_does_not_connect(url, redis_without_lua_server):
    def connections():
        stats = redis_without_lua_server.cli("INFO", "stats")
        return int(stats.partition("total_connections_received:")[2].split()[0])

    before = connections()
    with closing(App(Config.from_env({}, transport=url))) as app:
        assert app.transport is not None
        assert connections() == before + 1  # this question


def test_the_spool_forwards_after_a_late_detection(start_service, stores, tmp_path):
    server = start_service(services.Redis, users=[services.NO_SCRIPTING])
    server.kill()
    config = Config.from_env({}, transport=server.url, spool=str(tmp_path / "spool.db"))
    with closing(App(config)) as app:
        app.task(name="limited", rate_limit="1/s")(lambda: None).delay()
        plain = app.task(name="plain")(lambda: None).delay()
        server.start()
        store = stores(server.url)
        wait_for(lambda: store.get([plain.id])[0], "the job behind the refused one")
        assert [each.task for each in store.find(JobFilter())] == ["plain"]


def test_the_documented_acl_is_enough(start_service, stores):
    server = start_service(
        services.Redis, users=["user default on nopass ~* &* +@all", MINIMAL_ACL]
    )
    store = stores(server.url.replace("://", "://app:pw@") + "?namespace=shop")
    with closing(store.listen(["q"])) as listener:
        listener.clear()
        store.enqueue([job(key=str(n)) for n in range(600)])
        assert listener.wait(PATIENCE)
    server.cli("SET", "{shop}:tx:lock:jobs", "a dead client", "PX", "50")
    assert len(drain(store)) == 600
    assert store.maintain().reclaimed == 0
    assert store.stats() == []


# -- clients in different modes --------------------------------------------------------------


def test_a_namespace_without_lua_refuses_scripts_and_is_detected_by_clients(redis_url, stores):
    early = stores(f"{redis_url}?lua=on")
    assert early.reserve(wanted()) == ()  # it has checked the version of the empty namespace
    stores(f"{redis_url}?lua=off").enqueue([job()])
    for scripted in (early, stores(f"{redis_url}?lua=on")):
        for batch in ([job()], [job(), job()], [job(key="k")]):
            with pytest.raises(SchemaMismatch, match="used without Lua scripts"):
                scripted.enqueue(batch)
    detecting = stores(redis_url)
    assert len(drain(detecting)) == 1
    assert not detecting.lua_enabled


def test_a_namespace_with_lua_refuses_clients_without(start_service, stores):
    server = start_service(services.Redis)
    early = stores(f"{server.url}?lua=off")
    assert early.stats() == []  # a read does not claim the namespace
    stores(server.url).enqueue([job()])
    server.cli("ACL", "SETUSER", "default", "-@scripting")
    for store in (early, stores(f"{server.url}?lua=off"), stores(server.url)):
        for call in (store.stats, store.maintain, lambda store=store: store.enqueue([job()])):
            with pytest.raises(SchemaMismatch, match="used with Lua scripts"):
                call()
    server.cli("ACL", "SETUSER", "default", "+@scripting")
    assert len(drain(stores(server.url))) == 1


def test_a_registered_lua_worker_keeps_an_empty_namespace(redis_url, redis_server, stores):
    redis_server.cli("HSET", "{taskmq}:workers", "w", "its record")
    with pytest.raises(SchemaMismatch, match="used with Lua scripts"):
        stores(f"{redis_url}?lua=off").enqueue([job()])


# -- contention ------------------------------------------------------------------------------


def test_producers_and_workers_all_make_progress(url, stores):
    def produce(number):
        store = stores(url)
        batches = [[job(key=f"shared-{n}"), job()] for n in range(40)]
        batches.insert(number * 10, [job() for _ in range(600)])
        return [each.job_id for batch in batches for each in store.enqueue(batch) if each.created]

    def work(_):
        store, done = stores(url), []
        while not all(each.done() for each in producers):
            done += drain(store)
        return done + drain(store)

    with ThreadPoolExecutor(11) as pool:
        producers = [pool.submit(produce, number) for number in range(3)]
        done = [job_id for each in pool.map(work, range(8)) for job_id in each]
    created = [job_id for each in producers for job_id in each.result()]
    assert len(created) == 40 + 3 * 640
    assert sorted(done) == sorted(created)


def test_a_client_that_outlasts_its_lock_writes_nothing_stale(url, stores, monkeypatch):
    slow, other, taken = stores(url), stores(url), []
    slow.enqueue([job(), job()])
    save = working_set.WorkingSet.save

    def stall(self):
        monkeypatch.setattr(working_set.WorkingSet, "save", save)
        taken.extend(other.reserve(wanted()))  # waits until the lock has expired
        save(self)

    monkeypatch.setattr(transaction, "LOCK_TTL", 0.05)
    monkeypatch.setattr(working_set.WorkingSet, "save", stall)
    taken.extend(slow.reserve(wanted()))
    assert len({each.job_id for each in taken}) == 2


def test_a_held_lock_delays_workers_but_not_producers(
    url, stores, redis_without_lua_server, monkeypatch
):
    monkeypatch.setattr(transaction, "left", lambda _: 0.3)  # the wait for a lock, not for a reply
    store = stores(f"{url}?timeout={PATIENCE}")
    store.enqueue([job()])
    redis_without_lua_server.cli("SET", "{taskmq}:tx:lock:jobs", "another client")
    assert store.enqueue([job()])[0].created
    with pytest.raises(TransportUnavailable, match="is busy: other clients held"):
        store.reserve(wanted())


def test_round_trips_do_not_grow_with_the_batch(url, stores, monkeypatch):
    monkeypatch.setattr(transaction, "LOCK_TTL", 600)  # an expired lock repeats the transaction
    store, trips, send = stores(url), [], DeadlineConnection.send_commands
    store.enqueue([job()])
    monkeypatch.setattr(
        DeadlineConnection, "send_commands", lambda self, c: trips.append(c[0]) or send(self, c)
    )
    store.enqueue([job() for _ in range(400)])
    assert len(trips) == 2
    first = store.reserve(wanted(200))
    assert len(store.exchange([Ack(each) for each in first], wanted(200)).deliveries) == 200
    assert len(trips) == 2 + 3 + 3

    chain = [job()]
    for _ in range(3000):
        chain.append(job(after=(Dependency(chain[-1].envelope.id),)))
    store.enqueue(chain)
    trips.clear()
    store.revoke([chain[0].envelope.id])
    assert len(trips) < 40
    assert store.get([chain[-1].envelope.id])[0].state is JobState.SKIPPED


def test_a_step_of_a_wide_join_reads_one_edge(start_service, stores):
    server = start_service(services.Redis, users=[services.NO_SCRIPTING])
    store, parts = stores(server.url), [job(result_ttl=0.0) for _ in range(2000)]
    ids = [part.envelope.id for part in parts]
    store.enqueue([*parts, job(after=tuple(map(Dependency, ids)), result_ttl=0.0)])
    first, *others = store.reserve(wanted(2000))
    server.cli("CONFIG", "RESETSTAT")
    store.settle([Ack(first, Payload("json", b"1"))])
    assert "hgetall" not in server.cli("INFO", "commandstats")
    store.settle([Ack(each, Payload("json", b"1")) for each in reversed(others)])
    (join,) = store.reserve(wanted())
    assert list(join.inputs) == ids
    store.settle([Ack(join)])
    assert server.cli("KEYS", "*:edges:*") == ""


# -- storage ---------------------------------------------------------------------------------


@pytest.mark.parametrize("protocol", [2, 3])
def test_finished_jobs_leave_no_keys(url, protocol):
    clock = FakeClock()
    with closing(from_url(f"{url}?failure_ttl=60&protocol={protocol}", clock=clock)) as store:
        first = job(key="k", workflow="w", expires_at=clock.now() + 5, priority=3)
        store.enqueue([first, job(after=(Dependency(first.envelope.id),)), job()])
        assert store.stats()[0].ready_by_priority == {3: 1, 0: 1}
        store.settle([DeadLetter(store.reserve(wanted())[0], "error", FAILURE)])
        drain(store)
        clock.advance(10**7)
        assert store.maintain().purged == 3
        store.maintain()
    with Redis.from_url(url) as client:
        left = {
            key.decode().removeprefix("{taskmq}:")
            for key in client.scan_iter()
            if b"lock" not in key
        }
    assert left == {"meta", "jobs", "workers", "tx:sequence"}


def test_the_stored_format_is_stable(url, stores):
    store, one = stores(url), job(id="a")
    store.enqueue([one])
    store.settle([Ack(store.reserve(wanted())[0])])
    with Redis.from_url(url) as client:
        record = msgspec.msgpack.decode(client.get("{taskmq}:tx:job:a"))
    assert set(record) == {
        "id",
        "sequence",
        "state",
        "enqueued_at",
        "visible_at",
        "eta",
        "key",
        "workflow",
        "edges",
        "pending",
        "run_if",
        "fail_fast",
        "task",
        "queue",
        "result_ttl",
        "deliveries",
        "token",
        "settled_as",
        "started_at",
        "finished_at",
        "worker",
    }
    assert (record["state"], record["settled_as"]) == (JobState.SUCCEEDED.value, "Ack")


@pytest.mark.parametrize("state", [None, JobState.QUEUED, JobState.RUNNING, JobState.FAILED])
def test_scans_page_newest_first(url, stores, state):
    store = stores(url)
    store.enqueue([job() for _ in range(21)])
    store.settle([DeadLetter(each, "error", FAILURE) for each in store.reserve(wanted(14))[:7]])
    pages = [store.scan(JobScan(state=state, limit=3))]
    while pages[-1].cursor is not None:
        pages.append(store.scan(JobScan(state=state, limit=3, before=pages[-1].cursor)))
    every = store.find(JobFilter(states=(state,) if state else ()))
    assert len(every) == (7 if state else 21)
    assert [each for page in pages for each in page.jobs] == every[::-1]


# -- missing capabilities --------------------------------------------------------------------


def test_limits_are_refused_at_submit_and_at_worker_start(url, stores):
    with pytest.raises(ConfigError, match=r"concurrency limit.*without Lua"):
        stores(url).enqueue([job(), job(limits=(Limit("concurrency", "x", 1),))])
    for use in (lambda app: app.tasks["t"].delay(), lambda app: app._runtime.check_needs()):
        with closing(App(Config.from_env({}, transport=url))) as app:
            app.task(name="t", rate_limit="1/s")(lambda: None)
            with pytest.raises(ConfigError, match=r"rate.limit.*Lua"):
                use(app)
    assert stores(url).stats() == []


def test_status_names_the_mode(url, stores):
    stores(url).enqueue([job()])
    command = [sys.executable, "-m", "taskmq", "status", "--transport", url, "--json"]
    status = json.loads(subprocess.run(command, capture_output=True, timeout=PATIENCE).stdout)
    assert "Lua scripts are off" in status["store"]["limitations"][0]
    assert status["queues"][0]["ready"] == 1


# -- Sentinel and Cluster --------------------------------------------------------------------

NO_EVAL = {"rename-command": 'EVAL ""'}


def retried(call):
    """The result of a call, once the outage is over."""

    def attempt():
        try:
            return [call()]
        except TransportUnavailable:
            return None

    return wait_for(attempt, "the store")[0]


def test_leases_survive_a_sentinel_failover(start_service, stores):
    servers = start_service(services.SentinelSet, NO_EVAL)
    store = stores(servers.url)
    store.enqueue([job(), job()])
    (held,) = store.reserve(wanted())
    wait_for(lambda: servers.replica.cli("ZCARD", "{taskmq}:tx:leased:q") == "1", "replication")
    servers.lose_master()
    assert retried(lambda: store.settle([Ack(held)])) == [Settled.DONE]
    assert len(drain(store)) == 1
    assert not store.lua_enabled


def test_leases_survive_a_slot_move(start_service, stores):
    cluster = start_service(services.RedisCluster, NO_EVAL, replicas=0)
    store = stores(cluster.url)
    store.enqueue([job() for _ in range(20)])
    held = store.reserve(wanted(10))
    slot = int(cluster.nodes[0].cli("CLUSTER", "KEYSLOT", "{taskmq}"))
    target = next(node for node in cluster.masters if node is not cluster.owner_of_slot(slot))
    cluster.begin_move(slot, target)
    cluster.move_keys(slot, target, 15)
    with pytest.raises(TransportUnavailable):
        store.exchange([Ack(each) for each in held], wanted(10))
    cluster.move_keys(slot, target)
    cluster.end_move(slot, target)
    assert retried(lambda: store.settle([Ack(each) for each in held])) == [Settled.DONE] * 10
    assert len(drain(store)) == 10
    assert not store.lua_enabled
