"""Wake-ups from Redis: none is lost when a connection is, and rest costs next to nothing."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator
from multiprocessing import get_context
from typing import Any

import pytest
from redis import Redis
from redis.client import PubSub
from tests import services
from tests.engine.transports.redis.redis_tools import commands, job, open_store, wanted
from tests.waiting import PATIENCE, wait_for, wait_for_success

from taskmq.errors import TransportUnavailable
from taskmq.jobs.documents import DocumentChange
from taskmq.jobs.ids import new_id
from taskmq.transport import Ack, Release
from taskmq.transports.redis import RedisTransport
from taskmq.transports.redis import listener as listening
from taskmq.transports.redis.listener import MAX_UNUSED_CHANNELS

Start = Callable[..., Any]


@pytest.fixture
def server(start_service: Start) -> services.Redis:
    server: services.Redis = start_service(services.Redis)
    return server


@pytest.fixture
def store(server: services.Redis) -> Iterator[RedisTransport]:
    store = open_store(server.url)
    yield store
    store.close()


def subscribers(server: services.Redis) -> int:
    return int(server.cli("PUBSUB", "NUMSUB", "{taskmq}:queue:q").split()[-1])


def test_a_killed_connection_wakes_listeners_and_resubscribes(
    server: services.Redis, store: RedisTransport
) -> None:
    listener = store.listen(["q"])
    for _ in range(3):
        listener.clear()
        server.cli("CLIENT", "KILL", "TYPE", "pubsub")
        assert listener.wait(PATIENCE)  # what was said meanwhile is found by looking
        wait_for(lambda: subscribers(server) == 1, "it has subscribed again")
    wait_for(lambda: _hears(store, listener), "an enqueue wakes")
    listener.close()


def _hears(store: RedisTransport, listener: Any) -> bool:
    listener.clear()
    store.enqueue([job()])
    return bool(listener.wait(5.0))


def test_no_wake_up_is_lost_while_connections_die(
    server: services.Redis, store: RedisTransport
) -> None:
    listener, other = store.listen(["q"]), open_store(server.url)
    stop = threading.Event()

    def trouble() -> None:
        while not stop.wait(0.02):
            server.cli("CLIENT", "KILL", "TYPE", "pubsub")

    thread = threading.Thread(target=trouble)
    thread.start()
    for number in range(100):
        other.enqueue([job()])
        while True:
            listener.clear()
            if store.exchange((), wanted()).deliveries:
                break
            assert listener.wait(PATIENCE), f"job {number} was slept through"
    stop.set()
    thread.join()
    listener.close()
    other.close()


def open_behind_a_proxy(
    start_service: Start, server: services.Redis, monkeypatch: pytest.MonkeyPatch
) -> tuple[services.Proxy, RedisTransport, Any]:
    """A store that soon asks whether its server still lives, and its listener for ``q``."""
    monkeypatch.setattr(listening, "QUIET", 0.3)
    monkeypatch.setattr(listening, "SILENCE", 0.3)
    proxy = start_service(services.Proxy, server)
    store = open_store(f"{proxy.url}?timeout=1&connect_timeout=1")
    # These timeouts also end a slow first connection.
    listener = wait_for_success(lambda: store.listen(["q"]), TransportUnavailable, "a subscription")
    return proxy, store, listener


def test_a_server_that_went_silent_is_noticed(
    start_service: Start, server: services.Redis, monkeypatch: pytest.MonkeyPatch
) -> None:
    proxy, store, listener = open_behind_a_proxy(start_service, server, monkeypatch)
    proxy.black_hole()  # neither side hears that the other is gone
    listener.clear()
    assert listener.wait(PATIENCE)
    proxy.heal()
    other = open_store(server.url)
    wait_for(lambda: _hears(other, listener), "it hears again")
    other.close()
    listener.close()
    store.close()


def test_listing_the_workers_publishes_a_keep_alive(
    server: services.Redis, store: RedisTransport, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The message replaces a PING, and wakes no listener."""
    received: list[Any] = []
    get_message = PubSub.get_message

    def record(pubsub: PubSub, **options: Any) -> Any:
        received.append(get_message(pubsub, **options))
        return received[-1]

    monkeypatch.setattr(PubSub, "get_message", record)
    listener = store.listen(["q"])
    listener.clear()
    assert store.workers() == []
    wait_for(lambda: any(each and each["type"] == "message" for each in received), "the message")
    assert not listener.wait(0.05)
    listener.close()


def test_listening_without_a_server_raises(server: services.Redis) -> None:
    server.kill()
    store = open_store(server.url)
    with pytest.raises(TransportUnavailable):
        store.listen(["q"])
    store.close()


def test_an_idle_listener_sends_no_commands(
    server: services.Redis, store: RedisTransport, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert listening.QUIET > 2.0
    monkeypatch.setattr(listening, "QUIET", 3600.0)  # or a slow run would reach the first PING
    listener = store.listen(["q"])
    listener.clear()
    before = commands(server)
    assert not listener.wait(2.0)
    assert commands(server) == before
    listener.close()


def test_own_reservation_wakes_others_only(server: services.Redis, store: RedisTransport) -> None:
    other = open_store(server.url)
    store.enqueue([job()])
    mine, theirs = store.listen(["q"]), other.listen(["q"])
    mine.clear()
    theirs.clear()
    (delivery,) = store.reserve(wanted())
    assert theirs.wait(PATIENCE)
    assert not mine.wait(0.05)
    store.settle([Release(delivery)])
    assert mine.wait(PATIENCE)
    neighbour = store.listen(["q"])
    neighbour.clear()
    store.reserve(wanted())
    assert neighbour.wait(PATIENCE), "of two in one process one does not know"
    other.close()


def test_channels_of_closed_listeners_do_not_pile_up(
    server: services.Redis, store: RedisTransport
) -> None:
    for number in range(100):
        store.listen(jobs=[f"job-{number}"]).close()
    wait_for(
        lambda: len(server.cli("PUBSUB", "CHANNELS", "*:job:*").split()) <= MAX_UNUSED_CHANNELS,
        "few subscriptions are left",
    )


def test_a_quiet_connection_unsubscribes_from_unused_channels(
    server: services.Redis, store: RedisTransport, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listening, "QUIET", 0.05)
    store.listen(jobs=["a", "b"]).close()
    listener = store.listen(["q"])
    wait_for(
        lambda: server.cli("PUBSUB", "CHANNELS", "*:[qj]*").split() == ["{taskmq}:queue:q"],
        "only the open one is subscribed",
    )
    listener.close()


@pytest.fixture
def other(server: services.Redis) -> Iterator[RedisTransport]:
    """Another process, as far as the server knows."""
    other = open_store(server.url)
    yield other
    other.close()


def test_each_listener_is_woken_by_its_own_channels(
    store: RedisTransport, other: RedisTransport
) -> None:
    documents, queue = store.listen(kinds=["schedule"]), store.listen(["q"])
    documents.clear()
    queue.clear()
    change = DocumentChange(kind="schedule", name="s", data=b"{}", revision=new_id(), expected=None)
    other.write([change])
    assert documents.wait(PATIENCE)
    assert not queue.wait(0.0)
    other.enqueue([job()])
    assert queue.wait(PATIENCE)


def test_a_half_open_subscription_is_replaced(
    start_service: Start,
    server: services.Redis,
    other: RedisTransport,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    proxy, store, listener = open_behind_a_proxy(start_service, server, monkeypatch)
    listener.clear()
    proxy.strand()
    other.enqueue([job()])  # its message is lost
    assert listener.wait(PATIENCE)
    wait_for(lambda: subscribers(server) == 2, "a new subscription beside the stranded one")
    assert _hears(other, listener)
    store.close()


def test_a_callback_is_called_after_a_wait(store: RedisTransport, other: RedisTransport) -> None:
    listener = store.listen(["q"])
    listener.clear()
    assert not listener.wait(0.01)
    called = threading.Event()
    listener.call_back(called.set)
    other.enqueue([job()])
    assert called.wait(PATIENCE)
    listener.close()


def _in_child(store: RedisTransport, answers: Any) -> None:
    listener = store.listen(["q"])
    listener.clear()
    store.enqueue([job()])
    answers.put((os.getpid(), listener.wait(PATIENCE)))
    store.close()


def test_a_forked_child_has_connections_of_its_own(
    server: services.Redis, store: RedisTransport
) -> None:
    listener = store.listen(["q"])
    store.enqueue([job()])
    context = get_context("fork")
    answers = context.Queue()
    child = context.Process(target=_in_child, args=(store, answers))
    child.start()
    pid, woken = answers.get(timeout=PATIENCE)
    child.join(PATIENCE)
    assert pid != os.getpid()
    assert woken
    assert len(store.exchange((), wanted(10)).deliveries) == 2
    assert _hears(store, listener)
    listener.close()


@pytest.mark.parametrize(("next_lease", "messages"), [(600, 0), (5, 1)])
def test_a_lease_that_follows_a_settled_one_is_published_only_if_it_ends_earlier(
    server: services.Redis, store: RedisTransport, next_lease: int, messages: int
) -> None:
    store.enqueue([job(workflow="flow"), job(workflow="flow")])
    (first,) = store.reserve(wanted(limit=1, lease=60))
    with Redis.from_url(server.url) as client, client.pubsub() as channel:
        channel.subscribe("{taskmq}:queue:q")
        assert channel.get_message(timeout=PATIENCE)["type"] == "subscribe"
        assert store.exchange([Ack(first)], wanted(limit=1, lease=next_lease)).deliveries
        client.publish("{taskmq}:queue:q", "end")
        received = iter(lambda: channel.get_message(timeout=PATIENCE)["data"], b"end")
        assert len(list(received)) == messages
