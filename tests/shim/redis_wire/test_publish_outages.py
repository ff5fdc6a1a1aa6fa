"""A publish whose outcome is unknown runs once, and a producer waits through a pause."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from kombu import Exchange, Queue
from kombu.exceptions import OperationalError
from tests import services
from tests.shim.known_tasks import known
from tests.shim.redis_wire.conftest import Site
from tests.waiting import PATIENCE, wait_for, wait_for_success

from celery import chain, chord, group
from celery._bridge.execution import outages
from celery._bridge.execution.context import Context
from taskmq.transports.redis.options import Options
from taskmq_celery.wire.redis import pushes

pytestmark = pytest.mark.integration

ANSWERS, REQUESTS = services.Way.ANSWERS, services.Way.REQUESTS
AT_ONCE = {"max_retries": 2, "interval_start": 0, "interval_step": 0, "interval_max": 0}
WITH_LUA = {"lua": True}
"""For tests with a short timeout: if the probe for Lua exceeds it, calls take another path."""


def mark(app, text):
    return known(app, "mark", [text], immutable=True)


CALLS = {
    "plain": (lambda app: app.send_task("mark", ["a"]), 1),
    "expires": (lambda app: app.send_task("mark", ["a"], expires=600), 1),
    "group": (lambda app: group([mark(app, "a"), mark(app, "b")], app=app).delay(), 2),
    "chain": (lambda app: chain(mark(app, "a"), mark(app, "b"), app=app).delay(), 2),
    "chord": (lambda app: chord([mark(app, "a")], mark(app, "b"), app=app).delay(), 2),
}


@pytest.fixture
def site(program, server, native_canvases):
    with closing(Site(program, server.url)) as made:
        yield made


def producer(site, proxy, **settings):
    settings = {"task_publish_retry_policy": AT_ONCE, "result_backend": site.url, **settings}
    return site.app(broker_url=proxy.url, **settings)


@pytest.mark.extended_cases("lua-idle cut")
@pytest.mark.parametrize("way", [ANSWERS, REQUESTS], ids=["lost reply", "idle cut"])
@pytest.mark.parametrize("lua", [True, False], ids=["lua", "no lua"])
def test_each_call_runs_once_after_a_reset(site, server, proxy, lua, way):
    if not lua:
        server.cli("ACL", "SETUSER", "default", "-@scripting")
    app, expected = producer(site, proxy), 0
    for call, runs in CALLS.values():
        call(app), call(app)
        proxy.reset_after(0, way)
        call(app)
        expected += 3 * runs
    site.worker()
    site.notes(expected)
    site.app().send_task("mark", ["last"], countdown=0.05).get(PATIENCE)
    assert len(site.notes(0)) == expected + 1


def test_both_paths_share_the_receipt_of_a_message(site, proxy):
    """The fast path loses its reply, and kombu repeats the push."""
    app = producer(site, proxy)
    for _ in range(2):
        app.send_task("mark", [{"é": (1, 2.5)}], {"x": None})
    proxy.reset_after(0, ANSWERS)
    result = app.send_task("mark", [{"é": (1, 2.5)}], {"x": None})
    assert [each["headers"]["id"] for each in site.queued()].count(result.id) == 1


@pytest.mark.parametrize("lua", [True, False], ids=["lua", "no lua"])
def test_a_caller_may_repeat_a_call_that_raised(site, proxy, lua):
    app = producer(site, proxy, broker_transport_options={"lua": lua})
    app.send_task("mark", ["warm"], expires=600)
    proxy.reset_after(0, ANSWERS)
    proxy.refuse()
    with pytest.raises(OperationalError):
        app.send_task("mark", ["first"], task_id="x", expires=600)
    proxy.heal()
    for text in ("other", "first", "first"):  # the last is a new call with the same id
        app.send_task("mark", [text], task_id="x", expires=600)
    texts = [each["body"][0][0] for each in site.queued()]
    assert texts == ["warm", "first", "other", "first"]


def test_each_bound_queue_gets_one_copy(site, proxy):
    exchange = Exchange("news")
    app = producer(site, proxy, task_queues=[Queue(name, exchange, "k") for name in "ab"])
    with app.connection_for_write() as connection:
        for queue in app.amqp.queues.values():
            queue(connection.default_channel).declare()
    push, calls = pushes._Pusher.push, []

    def lose_the_second_reply(*arguments):
        calls.append(arguments)
        if len(calls) == 2:
            proxy.reset_after(0, ANSWERS)
        push(*arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pushes._Pusher, "push", lose_the_second_reply)
        app.send_task("mark", ["x"], exchange="news", routing_key="k")
    assert (len(calls), site.redis.llen("a"), site.redis.llen("b")) == (3, 1, 1)


def test_a_worker_resumes_a_group_where_the_outage_stopped_it(site, proxy, monkeypatch):
    app = producer(site, proxy, taskmq_wire="celery")
    members = group([mark(app, text) for text in "abc"], app=app)
    members.freeze()
    push, calls = pushes._Pusher.push, []

    def break_at_the_second(*arguments):
        calls.append(arguments)
        if len(calls) == 2:
            proxy.reset_after(0, ANSWERS)
            proxy.refuse()
        push(*arguments)

    monkeypatch.setattr(pushes._Pusher, "push", break_at_the_second)
    monkeypatch.setattr(outages, "BACKOFF", (0, 0))
    monkeypatch.setattr(outages.logger, "warning", lambda *_: proxy.heal())
    outages.requeue_on_outage(Context(id="parent"), members.apply_async)
    assert Counter(each["body"][0][0] for each in site.queued()) == Counter("abc")


@pytest.mark.parametrize("name", ["plain", "chain"])
def test_a_producer_waits_through_a_pause(site, server, proxy, name, monkeypatch):
    monkeypatch.setattr(Options, "timeout", 0.1)
    app = producer(site, proxy, broker_connection_timeout=0.1, broker_transport_options=WITH_LUA)
    call, runs = CALLS[name]
    call(app), call(app)
    accepted = proxy.accepted
    server.pause()
    with ThreadPoolExecutor(1) as threads:
        try:
            sent = threads.submit(call, app)
            wait_for(lambda: proxy.accepted > accepted + 4 or sent.done(), "several timeouts")
        finally:
            server.resume()
        sent.result(PATIENCE)
    site.worker()
    site.notes(3 * runs)
    site.app().send_task("mark", ["last"], countdown=0.05).get(PATIENCE)
    assert len(site.notes(0)) == 3 * runs + 1


@pytest.mark.extended_cases("expires-lua", "group-no lua", "chain-lua")
@pytest.mark.parametrize("lua", [True, False], ids=["lua", "no lua"])
@pytest.mark.parametrize("name", CALLS)
def test_a_producer_waits_for_a_server_that_is_also_its_backend(site, proxy, name, lua, caplog):
    app = producer(site, proxy, result_backend=proxy.url, broker_transport_options={"lua": lua})
    call = CALLS[name][0]
    call(app)
    waiting = site.redis.llen("celery")
    proxy.refuse(), proxy.reset()
    with ThreadPoolExecutor(1) as threads:
        sent = threads.submit(call, app)
        wait_for(lambda: "Connection to Redis lost" in caplog.text or sent.done(), "it waits")
        proxy.heal()
        sent.result(PATIENCE)
    assert site.redis.llen("celery") == 2 * waiting


def test_a_producer_that_ignores_the_result_does_not_wait(site, proxy, caplog):
    app = producer(site, proxy, result_backend=proxy.url)
    proxy.refuse()
    with pytest.raises(OperationalError):
        app.send_task("mark", ignore_result=True)
    assert "Connection to Redis lost" not in caplog.text


@pytest.mark.parametrize("name", ["plain", "expires", "group", "chain"])
def test_a_producer_leaves_a_half_open_connection(site, proxy, name, monkeypatch):
    monkeypatch.setattr(Options, "timeout", 0.2)
    settings = {"taskmq_wire": "celery", "task_publish_retry": False}
    app = producer(site, proxy, broker_transport_options=WITH_LUA, **settings)
    call = CALLS[name][0]
    call(app), call(app)
    each = site.redis.llen("celery") // 2
    proxy.strand()
    with ThreadPoolExecutor(1) as threads:
        try:
            threads.submit(call, app).result(PATIENCE)
        finally:
            proxy.reset()
    assert site.redis.llen("celery") == 3 * each


def test_a_push_that_arrives_after_its_repeat_is_dropped(site, proxy, monkeypatch):
    monkeypatch.setattr(Options, "timeout", 0.2)
    app, commands = producer(site, proxy, broker_transport_options=WITH_LUA), []
    push_command = pushes.push_command

    def record(*arguments):
        commands.append(push_command(*arguments))
        return commands[-1]

    CALLS["expires"][0](app)
    monkeypatch.setattr(pushes, "push_command", record)
    proxy.strand()
    for _ in range(2):
        CALLS["expires"][0](app)
    site.redis.execute_command(*commands[0])
    assert site.redis.llen("celery") == 3


def test_a_socket_timeout_ends_the_wait(site, proxy):
    app = producer(site, proxy, broker_transport_options={**WITH_LUA, "socket_timeout": 0.1})
    # A busy server can exceed the timeout too.
    wait_for_success(lambda: CALLS["chain"][0](app), OperationalError, "a first publish")
    proxy.stall()
    with pytest.raises(OperationalError, match="in time"):
        CALLS["chain"][0](app)
    proxy.heal()


@pytest.mark.parametrize(
    "rules", [["-@scripting", "-multi"], ["resetkeys", "~celery*", "~_kombu*"]]
)
def test_a_server_that_refuses_receipts_gets_the_message(site, server, rules):
    app = site.app(result_backend=None)
    app.send_task("mark", ["x"])
    server.cli("ACL", "SETUSER", "default", *rules)
    for _ in range(3):
        app.send_task("mark", ["x"])
    assert site.redis.llen("celery") == 4


@pytest.mark.parametrize("lua", [True, False], ids=["lua", "no lua"])
def test_a_failed_push_is_not_counted_as_published(site, lua):
    app = site.app(task_publish_retry_policy=AT_ONCE, broker_transport_options={"lua": lua})
    app.send_task("mark", ["x"])
    site.redis.set("celery", "not a list")
    with pytest.raises(OperationalError, match="WRONGTYPE"):
        app.send_task("mark", ["x"])


@pytest.mark.parametrize("limit", [1, 3])
def test_a_producer_has_two_connections_for_each_of_its_pool(site, proxy, limit):
    app = producer(site, proxy, broker_pool_limit=limit)
    proxy.delay(0.002)
    with ThreadPoolExecutor(12) as threads:
        list(threads.map(lambda call: call[0](app), [*CALLS.values()] * 12))
    wait_for(lambda: proxy.connections <= 2 * limit, "only pooled connections are left")
