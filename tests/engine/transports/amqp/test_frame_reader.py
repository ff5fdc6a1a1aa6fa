"""Reads from RabbitMQ end, wherever the server goes silent."""

import struct
import time
from contextlib import closing, suppress
from types import SimpleNamespace

import amqp
import pytest
from tests import services
from tests.waiting import PATIENCE, wait_for

from taskmq.base.drivers import amqp_frames
from taskmq.base.drivers.amqp_frames import FrameReader

BODY = b"x" * 4000
LIMIT = 0.3


@pytest.fixture
def link(start_service, rabbitmq_server, rabbitmq_url):
    """A connection without heartbeats, through a proxy, and a direct one that publishes."""
    proxy = start_service(services.Proxy, rabbitmq_server)
    vhost = rabbitmq_url.rpartition("/")[2]
    with amqp.Connection(f"127.0.0.1:{rabbitmq_server.port}", virtual_host=vhost) as direct:
        connection = amqp.Connection(f"127.0.0.1:{proxy.port}", virtual_host=vhost)
        connection.connect()
        FrameReader.of(connection)
        channel, sender, received = connection.channel(), direct.channel(), []
        channel.queue_declare("q", auto_delete=False)
        with closing(SimpleNamespace(close=connection.collect)):
            yield SimpleNamespace(
                proxy=proxy,
                connection=connection,
                channel=channel,
                received=received,
                consume=lambda: channel.basic_consume("q", callback=received.append),
                send=lambda body=BODY: sender.basic_publish(amqp.Message(body), routing_key="q"),
            )


@pytest.fixture
def clock(monkeypatch):
    """``clock.ahead`` moves the reader's time."""
    made = SimpleNamespace(ahead=0.0)
    made.monotonic = lambda: time.monotonic() + made.ahead
    monkeypatch.setattr(amqp_frames, "time", made)
    return made


def poll(link, timeout=0):
    with suppress(TimeoutError):
        link.connection.drain_events(timeout=timeout)


def poll_until_lost(link, timeout=0):
    wait_for(lambda: poll(link, timeout), "an error")


@pytest.mark.parametrize("timeout", [0, 0.01, 30, None])
def test_silence_inside_a_message_ends_the_connection(link, monkeypatch, timeout):
    link.consume()
    monkeypatch.setattr(amqp_frames, "MAX_SILENCE", LIMIT)
    link.proxy.strand_inside_reply(BODY[:9])
    link.send()
    with pytest.raises(ConnectionError, match="part of a message, then nothing for"):
        poll_until_lost(link, timeout)
    assert not link.connection.connected
    with pytest.raises(BrokenPipeError):  # instead of waiting for the closing handshake
        link.connection.close()


def test_silence_between_the_frames_of_a_message_ends_the_connection(link, clock):
    link.consume()
    deliver = struct.pack(">HHB1sQBBB", 60, 60, 1, b"t", 1, 0, 0, 0)
    assert not FrameReader.of(link.connection).handle((1, link.channel.channel_id, deliver))
    poll(link)
    clock.ahead += 16
    with pytest.raises(ConnectionError, match="part of a message"):
        poll(link)


def test_a_message_survives_timeouts_and_a_reader_that_was_away(link, clock):
    link.consume()
    link.send(BODY * 1000)
    while not link.received:
        with suppress(TimeoutError):
            link.connection.blocking_read(PATIENCE)
            link.connection.blocking_read(0)
        clock.ahead += 100
    assert link.received[0].body == BODY * 1000


def test_read_timeout_replaces_the_limit(link):
    link.consume()
    link.connection.read_timeout = LIMIT
    link.proxy.strand_inside_reply(BODY[:9])
    link.send()
    with pytest.raises(ConnectionError, match=f"nothing for {LIMIT} s"):
        poll_until_lost(link)


def test_a_consumer_without_heartbeats_notices_a_half_open_connection(link, clock):
    link.consume()
    link.proxy.strand()
    for clock.ahead in (16, 60):
        poll(link)
    clock.ahead = 62
    with pytest.raises(ConnectionError, match="has not answered for 45 s"):
        poll(link)


def test_an_idle_consumer_stays_connected_and_sees_no_probe(link, clock):
    link.consume()
    reader, before = FrameReader.of(link.connection), link.proxy.round_trips
    for _ in range(3):
        clock.ahead += 100
        poll(link)
        while reader._unanswered_probes:
            with pytest.raises(TimeoutError):
                link.connection.drain_events(timeout=0.01)
    assert link.proxy.round_trips == before + 3
    link.send()
    link.connection.drain_events(timeout=PATIENCE)
    assert link.received[0].body == BODY


def test_a_producer_is_not_probed(link, clock):
    sent = link.connection.bytes_sent
    for clock.ahead in (100, 200):
        poll(link)
    assert link.connection.bytes_sent == sent


@pytest.mark.parametrize("heartbeat", [0, LIMIT])
def test_a_reply_that_never_comes_ends_the_connection(link, monkeypatch, heartbeat):
    monkeypatch.setattr(amqp_frames, "MAX_SILENCE", LIMIT / 3)
    monkeypatch.setattr(amqp_frames, "CHECK_INTERVAL", 0.05)
    link.connection.heartbeat = heartbeat
    link.proxy.strand()
    with pytest.raises(ConnectionError, match="no heartbeat" if heartbeat else "not answered"):
        link.channel.queue_declare("q", passive=True)


def test_a_blocked_connection_waits_for_the_end_of_the_alarm(link, clock):
    link.consume()
    FrameReader.of(link.connection).handle((1, 0, amqp_frames.BLOCKED + b"\x06memory"))
    link.proxy.stall()
    for clock.ahead in (100, 200, 300):
        poll(link)
    assert link.connection.connected


def test_a_closed_connection_raises(link):
    link.proxy.reset()
    with pytest.raises(ConnectionResetError):
        link.connection.drain_events(timeout=PATIENCE)
    assert not link.connection.connected
