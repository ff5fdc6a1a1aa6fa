"""By default, a submit waits for the replicas that the primary has."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
import redis
from redis.connection import AbstractConnection
from tests import services
from tests.engine.transports.redis.redis_tools import job, open_store
from tests.switched_redis import SwitchedRedis, calls, follow
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config
from taskmq.base.deadlines import within
from taskmq.base.warn_once import warned
from taskmq.errors import TransportUnavailable
from taskmq.jobs.documents import SCHEDULE_KIND, DocumentChange
from taskmq.streams import Streams
from taskmq.transports.redis import loop_io, replicas, replication, sentinels

pytestmark = pytest.mark.integration
both_modes = pytest.mark.parametrize("lua", ["on", "off"])


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    """No replica is left out unless the test asks for that."""
    monkeypatch.setattr(replication, "MAX_LAG", PATIENCE)
    monkeypatch.setattr(replicas, "MAX_LAG", PATIENCE)
    monkeypatch.setattr(replicas, "_known", {})
    monkeypatch.setattr(sentinels, "CHECK_TIMEOUT", PATIENCE)


def leave_out_soon(monkeypatch):
    """A replica is left out after one short wait, and each submit counts the replicas."""
    monkeypatch.setattr(replication, "MAX_LAG", replication.MIN_LAG)
    monkeypatch.setattr(replicas, "COUNT_INTERVAL_WHILE_MISSING", 0)


@pytest.fixture
def primary(start_service):
    return start_service(services.Redis)


@pytest.fixture
def add_replica(start_service, primary):
    return lambda: follow(start_service(services.Redis), primary)


@pytest.fixture
def connect():
    with ExitStack() as stack:
        yield lambda server, query="": stack.enter_context(
            closing(open_store(f"{server.url}?timeout={PATIENCE}&{query}"))
        )


@pytest.fixture
def sent(monkeypatch):
    """The bytes of each round trip."""
    found, send = [], AbstractConnection.send_packed_command

    def record(connection, command, *arguments, **options):
        found.append(b"".join(command))
        send(connection, command, *arguments, **options)

    monkeypatch.setattr(AbstractConnection, "send_packed_command", record)
    return found


def awaited(store, sent):
    """For how many replicas a submit waits."""
    sent.clear()
    store.enqueue([job()])
    _, _, arguments = sent[-1].rpartition(b"$4\r\nWAIT\r\n")
    return int(arguments.split()[1]) if arguments != sent[-1] else 0


@pytest.mark.parametrize(("lua", "round_trips"), [("on", 1), ("off", 2)])
@pytest.mark.parametrize("count", [0, 2])
def test_the_wait_and_the_count_take_no_round_trip(
    primary, add_replica, connect, sent, monkeypatch, lua, round_trips, count
):
    monkeypatch.setattr(replicas, "COUNT_INTERVAL", 0)
    for _ in range(count):
        add_replica()
    store = connect(primary, f"lua={lua}")
    store.enqueue([job()])
    assert awaited(store, sent) == count
    assert len(sent) == round_trips


@both_modes
def test_the_first_submit_of_a_process_waits(primary, add_replica, connect, lua):
    replica = add_replica()
    replica.pause()
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(connect(primary, f"lua={lua}").enqueue, [job()])
        wait_for(lambda: calls(primary, "wait"))
        assert not waiting.done()
        replica.resume()
        assert waiting.result(PATIENCE)[0].created


def change(kind):
    return DocumentChange(kind=kind, name="one", data=b"{}", revision="1", expected=None)


REQUESTS = {
    "schedule": lambda store: store.write([change(SCHEDULE_KIND)]),
    "signal": lambda store: store.wake("job", {"approved": b"1"}),
    "revoke": lambda store: store.revoke(["job"]),
    "reschedule": lambda store: store.reschedule("job", 0),
    "replay": lambda store: store.replay(["job"], {}),
    "pause": lambda store: store.pause("q", by="ann"),
    "resume": lambda store: store.resume("q"),
}


@both_modes
def test_other_requests_wait_once_and_a_workers_documents_do_not(
    primary, add_replica, connect, lua
):
    add_replica()
    store = connect(primary, f"lua={lua}")
    store.write([change("progress")])
    for count, (name, request) in enumerate(REQUESTS.items(), 1):
        request(store)
        assert calls(primary, "wait") == count, name


def test_zero_turns_it_off(primary, add_replica, connect, sent):
    add_replica().pause()
    store = connect(primary, "min_replicas=0")
    assert [awaited(store, sent) for _ in range(2)] == [0, 0]
    assert b"replication" not in sent[-1]


def test_a_later_replica_is_noticed(primary, add_replica, connect, sent):
    store = connect(primary)
    assert awaited(store, sent) == 0
    add_replica()
    wait_for(lambda: awaited(store, sent) == 1)


@pytest.mark.parametrize(("fault", "cure"), [("pause", "resume"), ("kill", "start")])
def test_a_failed_replica_is_left_out_until_it_recovers(
    primary, add_replica, connect, sent, monkeypatch, caplog, fault, cure
):
    _, failing, store = add_replica(), add_replica(), connect(primary)
    wait_for(lambda: awaited(store, sent) == 2)
    getattr(failing, fault)()
    leave_out_soon(monkeypatch)
    store.enqueue([job()])
    assert "of 2 replicas confirmed a job in time" in caplog.text
    assert max(awaited(store, sent) for _ in range(5)) < 2
    getattr(failing, cure)()
    follow(failing, primary)
    wait_for(lambda: awaited(store, sent) == 2)


def test_a_deadline_that_is_nearly_over_leaves_no_replica_out(
    primary, add_replica, connect, sent, monkeypatch
):
    monkeypatch.setattr(replication, "MIN_LAG", PATIENCE)
    replica, store = add_replica(), connect(primary)
    store.enqueue([job()])
    replica.pause()
    with within(0.5), pytest.raises(TransportUnavailable):
        store.enqueue([job()])
    replica.resume()
    assert awaited(store, sent) == 1


def test_a_replica_that_stays_behind_is_not_counted_again(monkeypatch):
    def info(offset, primary_offset, lag=0):
        replica = f"slave0:ip=h,port=1,state=online,offset={offset},lag={lag}"
        return f"{replica}\r\nmaster_repl_offset:{primary_offset}\r\n".encode()

    monkeypatch.setattr(replicas, "CATCH_UP_TIME", 0)
    known, expected = replicas.Replicas(), []
    known.count(info(0, 100, lag=int(PATIENCE)))
    assert known.expected == 0
    known.leave_out(0, info(0, 100))
    for offset, primary_offset in ((50, 200), (150, 300), (300, 400)):
        known.count(info(offset, primary_offset))
        expected.append(known.expected)
    assert expected == [0, 0, 1]


@pytest.mark.parametrize("command", ["info", "wait"])
def test_a_refused_command_is_reported_once(primary, add_replica, connect, caplog, command):
    add_replica()
    warned.pop(("replica wait", f"127.0.0.1:{primary.port}"), None)
    primary.cli("ACL", "SETUSER", "default", f"-{command}")
    for store in (connect(primary), connect(primary)):
        store.enqueue([job()])
        store.enqueue([job()])
    assert store.stats(["q"])[0].ready == 4
    assert caplog.text.count(f"refuses {command.upper()}") == 1


@both_modes
@pytest.mark.parametrize("size", [1, pytest.param(4100, marks=pytest.mark.extended)])
def test_a_primary_whose_replica_was_promoted_accepts_nothing(start_service, connect, lua, size):
    group = SwitchedRedis(start_service)
    follow(group.new, group.old)
    store = connect(group, f"lua={lua}")
    store.enqueue([job()])
    group.new.cli("REPLICAOF", "NO", "ONE")
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(store.enqueue, [job() for _ in range(size)])
        wait_for(lambda: calls(group.old, "wait") == 2)
        group.switch()
        waiting.result(PATIENCE)
    assert connect(group.new).stats(["q"])[0].ready == 1 + size
    assert calls(group.new, "wait") == 0


def test_a_new_process_does_not_trust_a_primary_that_is_being_replaced(start_service, connect):
    """The failover hangs, since the promoted replica tells its sentinel nothing."""
    group = SwitchedRedis(start_service)
    follow(group.new, group.old)
    group.sentinel.restart()  # it lists the replicas at its start
    with redis.Redis(port=group.sentinel.port) as sentinel:
        wait_for(lambda: [each for each in sentinel.sentinel_slaves("mymaster") if each["runid"]])
        group.new.cli("ACL", "SETUSER", "default", "-info")
        sentinel.execute_command("SENTINEL", "FAILOVER", "mymaster")
    wait_for(lambda: "connected_slaves:0" in group.old.cli("INFO", "replication"))
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(connect(group).enqueue, [job()])
        wait_for(lambda: calls(group.old, "wait"))
        group.new.cli("ACL", "SETUSER", "default", "+info")
        waiting.result(PATIENCE)
    assert connect(group.new).stats(["q"])[0].ready == 1


def test_async_submits_wait_on_the_loop(primary, add_replica, monkeypatch):
    replica, answers, send = add_replica(), [], loop_io.Writer.send

    async def record(writer, requests):
        answers.extend(found := await send(writer, requests))
        return found

    async def submit():
        while not any(answers):
            await task.adelay()
        before = calls(primary, "wait")
        await task.adelay()
        assert (calls(primary, "wait"), bool(answers[-1])) == (before + 1, True)
        replica.kill()
        leave_out_soon(monkeypatch)
        await task.adelay()
        before = calls(primary, "wait")
        await task.adelay()
        assert calls(primary, "wait") == before

    monkeypatch.setattr(loop_io.Writer, "send", record)
    with closing(App(Config(transport=primary.url))) as app:
        task = app.task(name="nothing")(lambda: None)
        asyncio.run(asyncio.wait_for(submit(), PATIENCE))


def test_stream_entries_wait(primary, add_replica):
    add_replica()
    with closing(App(Config(transport=primary.url))) as app, closing(Streams(app)) as streams:
        streams.publish("orders", {"n": 1})
        streams.publish_many("orders", [{"n": 2}, {"n": 3}])
    assert calls(primary, "wait") == 2


@pytest.mark.extended
def test_a_cluster_node_waits_for_its_replica(start_service):
    cluster = start_service(services.RedisCluster)
    owner = cluster.owner("{taskmq}")
    wait_for(lambda: "state=online" in owner.cli("INFO", "replication"))
    with closing(open_store(f"redis://127.0.0.1:{owner.port}?cluster=1")) as store:
        store.enqueue([job()])
    assert calls(owner, "wait") == 1
