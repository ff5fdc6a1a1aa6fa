"""Reading many deliveries at once leaves py-amqp's stream of frames intact."""

import socket
import ssl
import struct
from types import SimpleNamespace

import amqp
import kombu
import pytest
from amqp.transport import TCPTransport

from taskmq.base.drivers.amqp_frames import FrameReader
from taskmq_celery.wire.broker.drivers.rabbitmq.frames import (
    MAX_BYTES,
    read_deliveries,
    read_in_batches,
)

DELIVERY = [(1, 1, b"\x00\x3c\x00\x3ctag"), (2, 1, b"header"), (3, 1, b"body")]
CLOSE, HEARTBEAT = (1, 1, b"\x00\x14\x00\x28"), (8, 0, b"")


def encoded(frames):
    return b"".join(
        struct.pack(">BHI", *each[:2], len(each[2])) + each[2] + b"\xce" for each in frames
    )


@pytest.fixture
def link():
    """py-amqp's transport on a socket pair, so that a test decides where the data ends."""
    transport, frames = TCPTransport("127.0.0.1"), []
    transport.sock, server = socket.socketpair()
    transport.sock.settimeout(30)
    transport._setup_transport()
    with transport.sock, server:
        yield SimpleNamespace(
            transport=transport,
            on_inbound_frame=frames.append,
            read_timeout=None,
            frames=frames,
            server=server,
        )


def test_one_call_reads_all_deliveries(link):
    link.server.sendall(encoded(DELIVERY * 50))
    assert read_deliveries(link)
    assert link.frames == DELIVERY * 50
    with pytest.raises(TimeoutError):
        read_deliveries(link)
    assert link.transport.sock.gettimeout() == 30


@pytest.mark.parametrize("other", [CLOSE, HEARTBEAT, (3, 1, bytes(MAX_BYTES))])
def test_other_frames_are_left_to_py_amqp(link, other):
    link.server.sendall(encoded([*DELIVERY, other, *DELIVERY]))
    assert [read_deliveries(link), read_deliveries(link)] == [True, False]
    assert link.transport.read_frame() == other
    assert read_deliveries(link)
    assert link.frames == DELIVERY * 2


def test_data_may_end_at_any_byte(link):
    data = encoded(DELIVERY)
    for end in range(1, len(data)):
        link.frames.clear()
        link.server.sendall(data[:end])
        read_deliveries(link)
        link.server.sendall(data[end:])
        assert read_deliveries(link)
        assert link.frames == DELIVERY


def test_a_frame_that_was_begun_is_finished_by_the_reader(link):
    body, reader = (3, 1, encoded(DELIVERY)), FrameReader.of(link)  # its content looks like frames
    link.server.sendall(encoded([body])[:7])
    with pytest.raises(TimeoutError):
        reader.blocking_read(0)
    link.server.sendall(encoded([body])[7:])
    assert not read_deliveries(link)
    reader.blocking_read(0)
    assert link.frames == [body]


@pytest.mark.parametrize(("end", "error"), [(b"?", "malformed frame"), (b"", "closed connection")])
def test_the_reader_reports_a_corrupt_frame_and_a_closed_connection(link, end, error):
    link.server.sendall(encoded(DELIVERY[:1])[:-1] + end)
    link.server.close()
    assert not read_deliveries(link)
    with pytest.raises(OSError, match=error):
        FrameReader.of(link).blocking_read()


def test_deliveries_and_replies_from_rabbitmq_keep_their_order(rabbitmq_url):
    bodies, received = [bytes([n]) * size for n in range(9) for size in (1, 900, 300_000)], []
    with kombu.Connection(rabbitmq_url) as connection:
        channel = connection.channel()
        read_in_batches(connection.connection)
        queue = channel.queue_declare(exclusive=True).queue
        for body in bodies:
            channel.basic_publish(amqp.Message(body), routing_key=queue)
        channel.basic_consume(queue, callback=lambda message: received.append(message.body))
        assert channel.queue_declare(queue, passive=True).consumer_count == 1
        while len(received) < len(bodies):
            connection.drain_events(timeout=30)
        with pytest.raises(TimeoutError):
            connection.drain_events(timeout=0)
    assert received == bodies


def test_a_tls_socket_is_left_to_py_amqp(link):
    link.server.sendall(encoded(DELIVERY))
    options = {"server_hostname": "localhost", "do_handshake_on_connect": False}
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with context.wrap_socket(link.transport.sock, **options) as link.transport.sock:
        assert not read_deliveries(link)
