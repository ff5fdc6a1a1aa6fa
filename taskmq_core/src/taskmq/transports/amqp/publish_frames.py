"""Encode small messages as AMQP frames. py-amqp would take longer for that than the store takes for
the job, and would make a system call for each message."""

from __future__ import annotations

import struct
from functools import lru_cache
from typing import NamedTuple

from amqp import spec
from amqp.serialization import dumps

from taskmq.base.drivers.amqp_frames import BODY, FRAME_END, FRAME_START, HEADER, METHOD

from .notice import CONTENT_TYPE

__all__ = ["TRANSIENT", "Outgoing", "frames_of"]

TRANSIENT = 1
"""The delivery mode. The store has the job, so messages lost in a broker restart do no harm, and
persistent messages would make each submit wait for the disk."""
PROPERTIES, HAS_HEADERS = 0xD880, 0x2000
"""Flags for ``content_type``, ``content_encoding``, ``delivery_mode``, ``priority`` and
``message_id``, and the one for ``headers``."""
END = bytes([FRAME_END])
HEADER_START = struct.Struct(">HHQ")


class Outgoing(NamedTuple):
    """A mandatory message: it is returned (``basic_return``) if no queue accepts it."""

    body: bytes
    """Not empty, and smaller than any frame limit."""
    message_id: str
    exchange: str
    routing_key: str
    priority: int = 0
    delay: str | None = None
    """The header that selects a delay queue."""


def frames_of(channel: int, message: Outgoing) -> bytes:
    method, properties = _shared_parts(channel, *message[2:])
    body, message_id = message.body, message.message_id.encode()
    header = HEADER_START.pack(spec.Basic.CLASS_ID, 0, len(body)) + properties
    header += struct.pack("B", len(message_id)) + message_id
    return method + _frame(HEADER, channel, header) + _frame(BODY, channel, body)


@lru_cache(maxsize=1024)
def _shared_parts(
    channel: int, exchange: str, routing_key: str, priority: int, delay: str | None
) -> tuple[bytes, bytes]:
    """The method's frame, and the properties up to ``message_id``."""
    method = dumps("BBBssbb", (*spec.Basic.Publish, 0, exchange, routing_key, True, False))
    flags = PROPERTIES if delay is None else PROPERTIES | HAS_HEADERS
    headers = b"" if delay is None else dumps("F", ({"delay": delay},))
    properties = dumps("Bss", (flags, CONTENT_TYPE, "utf-8")) + headers
    return _frame(METHOD, channel, method), properties + bytes([TRANSIENT, priority])


def _frame(kind: int, channel: int, payload: bytes) -> bytes:
    return FRAME_START.pack(kind, channel, len(payload)) + payload + END
