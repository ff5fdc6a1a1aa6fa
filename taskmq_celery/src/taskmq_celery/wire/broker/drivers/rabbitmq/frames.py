"""Read many deliveries from a connection at once.

py-amqp makes 15 system calls for each message, and each of them hands the GIL to another thread.
Here only whole frames of deliveries leave the socket, and all of them are handled immediately. So
nothing stays in a buffer that a selector or the reads of single frames would miss.
"""

from __future__ import annotations

import socket
import struct
import time
from typing import Any

from amqp import spec

from taskmq.base.drivers.amqp_frames import (
    BODY,
    FRAME_END,
    FRAME_START,
    HEADER,
    METHOD,
    Frame,
    FrameReader,
)

__all__ = ["read_deliveries", "read_in_batches"]

MAX_BYTES = 64 * 1024
DELIVER = struct.pack(">HH", *spec.Basic.Deliver)


def read_in_batches(connection: Any) -> None:
    """Make a py-amqp connection use `read_deliveries`, also while it waits for a reply.

    Its consumers' callbacks must not read from it.
    """
    reader = FrameReader.of(connection)

    def blocking_read(timeout: float | None = None) -> Any:
        began = time.monotonic()
        try:
            if read_deliveries(connection):
                return True
        except TimeoutError:
            if timeout == 0:
                reader.check_silence(began)
                raise
        return reader.blocking_read(timeout)

    connection.blocking_read = blocking_read


def read_deliveries(connection: Any) -> bool:
    """Pass the deliveries that have arrived to their consumers, without blocking.

    Returns false if a single frame has to be read next: with TLS, inside a frame, and at any other
    frame. Raises ``TimeoutError`` if nothing has arrived, as ``drain_events`` does.
    """
    transport, reader = connection.transport, FrameReader.of(connection)
    if type(transport.sock) is not socket.socket or not reader.is_between_frames:
        return False
    with transport.having_timeout(0) as sock:
        frames, size = _delivery_frames(sock.recv(MAX_BYTES, socket.MSG_PEEK))
        if size and len(sock.recv(size)) != size:
            raise ConnectionError("the connection to RabbitMQ broke inside a frame")
    if frames:
        reader.record_input()
    for frame in frames:
        reader.handle(frame)
    return bool(frames)


def _delivery_frames(data: bytes) -> tuple[list[Frame], int]:
    """The whole frames of deliveries at the start of ``data``, and their size."""
    frames, offset, available = [], 0, len(data)
    while (start := offset + FRAME_START.size) < available:
        kind, channel, size = FRAME_START.unpack_from(data, offset)
        end = start + size
        is_delivery = data.startswith(DELIVER, start) if kind == METHOD else kind in (HEADER, BODY)
        if not is_delivery or end >= available or data[end] != FRAME_END:
            break
        frames.append((kind, channel, data[start:end]))
        offset = end + 1
    return frames, offset
