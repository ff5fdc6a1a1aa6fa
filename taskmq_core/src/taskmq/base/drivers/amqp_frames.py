"""Read the frames of a py-amqp connection, with deadlines.

py-amqp's own reader spins if a non-blocking read ends inside a frame. Without heartbeats, it also
waits forever for a server that has gone silent. The AMQP transport and the ``celery`` package share
this reader, which uses only public attributes of the connection.
"""

from __future__ import annotations

import math
import socket
import struct
import time
from contextlib import suppress
from typing import Any, NoReturn

__all__ = [
    "BODY",
    "FRAME_END",
    "FRAME_START",
    "HEADER",
    "METHOD",
    "Frame",
    "FrameReader",
    "shut_down",
]

Frame = tuple[int, int, bytes]
"""Its type, channel and payload."""

FRAME_START = struct.Struct(">BHI")
FRAME_END = 0xCE
METHOD, HEADER, BODY = 1, 2, 3
FLOW = 20, 20
"""``channel.flow``. With ``active`` set, RabbitMQ answers it and changes nothing."""
FLOW_OK, BLOCKED, UNBLOCKED = (struct.pack(">HH", *each) for each in ((20, 21), (10, 60), (10, 61)))

MAX_SILENCE = 15.0
"""Seconds without data after which a message is given up, and a connection without heartbeats is
probed. py-amqp's option ``read_timeout`` replaces it."""
PROBE_PATIENCE = 3
"""A probe's timeout, in multiples of that."""
CHECK_INTERVAL = 1.0
MAX_READ = 256 * 1024


class FrameReader:
    """Replaces ``blocking_read`` of an open connection, through which all its reads go.

    A read raises ``TimeoutError`` at the caller's timeout, and keeps an incomplete frame for the
    next read. It raises ``ConnectionError`` if the server has been silent for too long.
    """

    def __init__(self, connection: Any) -> None:
        self.read_ahead = 0
        """Bytes to ask the socket for. Whoever raises it must check `has_frame` before polling."""
        self._connection = connection
        self._data, self._start = b"", 0
        self._incomplete: set[int] = set()  # channels whose message lacks further frames
        self._silent_since = time.monotonic()
        self._probed_at: float | None = None
        self._unanswered_probes = 0
        self._is_blocked = False

    @classmethod
    def of(cls, connection: Any) -> FrameReader:
        """The reader of a py-amqp connection. The first call installs it."""
        reader: FrameReader | None = vars(connection).get("frame_reader")
        if reader is None:
            reader = connection.frame_reader = cls(connection)
            connection.blocking_read = reader.blocking_read
        return reader

    @property
    def is_between_frames(self) -> bool:
        """Whether the socket's next byte begins the next frame."""
        return self._start == len(self._data)

    @property
    def has_frame(self) -> bool:
        """Whether a whole frame has been read ahead."""
        return self._missing_bytes() <= 0

    def blocking_read(self, timeout: float | None = None) -> bool:
        """Handle one frame. Returns whether it has completed a method or a message."""
        if self.has_frame:
            frame = self._take_frame()
            if not self._answers_probe(frame):
                return self.handle(frame)
        timeout = self._default_timeout() if timeout is None else timeout
        began = time.monotonic()
        if timeout == math.inf and not self._is_inside_message:
            self._silent_since = began
        while True:
            while (missing := self._missing_bytes()) > 0:
                # As in py-amqp, a frame that keeps arriving may take longer than the timeout.
                since = began if self.is_between_frames else time.monotonic()
                self._receive(min(max(missing, self.read_ahead), MAX_READ), since + timeout)
            frame = self._take_frame()
            if not self._answers_probe(frame):
                return self.handle(frame)

    def handle(self, frame: Frame) -> bool:
        """Pass a frame to py-amqp. Returns whether it has completed a method or a message."""
        kind, channel, payload = frame
        if not channel and kind == METHOD and payload.startswith((BLOCKED, UNBLOCKED)):
            self._is_blocked = payload.startswith(BLOCKED)
        self._incomplete.discard(channel)
        is_complete = bool(self._connection.on_inbound_frame(frame))
        if channel and not is_complete:
            self._incomplete.add(channel)
        return is_complete

    def record_input(self) -> None:
        """Note that the server has sent something."""
        self._silent_since, self._probed_at = time.monotonic(), None

    def check_silence(self, at: float, *, is_unbounded: bool = False) -> None:
        """Judge a read that began ``at`` this monotonic time and got nothing.

        Its end would not do: this process may have been suspended meanwhile.
        """
        connection, silence = self._connection, at - self._silent_since
        limit = connection.read_timeout or MAX_SILENCE
        if self._is_inside_message:
            if silence > limit:
                self._disconnect(f"the broker sent part of a message, then nothing for {limit:g} s")
        elif connection.heartbeat:
            if is_unbounded and silence > 2 * connection.heartbeat:  # nobody else can check them
                self._disconnect(f"the broker has sent no heartbeat for {silence:.0f} s")
        elif self._probed_at is not None:
            if at - self._probed_at > PROBE_PATIENCE * limit:
                self._disconnect(f"the broker has not answered for {PROBE_PATIENCE * limit:g} s")
        elif silence > limit and not self._is_blocked:  # in an alarm, RabbitMQ reads nothing
            self._probe(at, is_unbounded=is_unbounded)

    @property
    def _is_inside_message(self) -> bool:
        return bool(self._incomplete) or not self.is_between_frames

    def _default_timeout(self) -> float:
        timeout: float | None = self._connection.transport.sock.gettimeout()
        return (self._connection.read_timeout or math.inf) if timeout is None else timeout

    def _missing_bytes(self) -> int:
        """How many bytes the next frame lacks, or its header if that is incomplete."""
        beyond_header = len(self._data) - self._start - FRAME_START.size
        if beyond_header < 0:
            return -beyond_header
        size: int = FRAME_START.unpack_from(self._data, self._start)[2]
        return size + 1 - beyond_header

    def _take_frame(self) -> Frame:
        kind, channel, size = FRAME_START.unpack_from(self._data, self._start)
        start = self._start + FRAME_START.size
        if self._data[start + size] != FRAME_END:
            self._disconnect("the broker sent a malformed frame")
        self._start = start + size + 1
        return kind, channel, self._data[start : start + size]

    def _receive(self, size: int, until: float) -> None:
        transport = self._connection.transport
        while True:
            began = time.monotonic()
            wait = max(0.0, min(until - began, CHECK_INTERVAL))
            try:
                with transport.having_timeout(wait) as sock:
                    received = sock.recv(size)
                if not received:
                    raise OSError("Server unexpectedly closed connection")  # py-amqp's error
            except TimeoutError:
                self.check_silence(began, is_unbounded=until == math.inf)
                if wait < CHECK_INTERVAL:
                    raise
            except OSError:
                transport.connected = False
                raise
            else:
                self._data, self._start = self._data[self._start :] + received, 0
                self.record_input()
                return

    def _probe(self, at: float, *, is_unbounded: bool) -> None:
        """Ask for a sign of life, if the connection awaits deliveries or a reply.

        A producer that only polls is left alone. If it exited with the answer unread, its socket
        would be reset, and the broker could lose the last messages.
        """
        connection = self._connection
        channels = [each for number, each in (connection.channels or {}).items() if number]
        is_consuming = any(each.callbacks for each in channels)
        if not (is_consuming or is_unbounded):
            return
        usable = [each for each in channels if each.is_open and not each.is_closing]
        if usable and connection.server_properties.get("product") == "RabbitMQ":
            self._probed_at = at
            self._unanswered_probes += 1
            usable[0].send_method(FLOW, "b", (True,))
        elif not is_consuming:  # the awaited reply has to do
            self._probed_at = at

    def _answers_probe(self, frame: Frame) -> bool:
        if self._unanswered_probes and frame[0] == METHOD and frame[2].startswith(FLOW_OK):
            self._unanswered_probes -= 1
            return True
        return False

    def _disconnect(self, reason: str) -> NoReturn:
        shut_down(self._connection)
        raise ConnectionError(reason)


def shut_down(connection: Any) -> None:
    """Make every later call on the socket fail at once, including the closing handshakes of AMQP
    and TLS. A TLS socket's own ``shutdown`` would break py-amqp's ``close``."""
    transport = connection.transport
    transport.connected = False
    sock = transport.sock
    with suppress(OSError), socket.fromfd(sock.fileno(), sock.family, sock.type) as plain:
        plain.shutdown(socket.SHUT_RDWR)
