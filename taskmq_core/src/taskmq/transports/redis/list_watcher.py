"""Wake a worker when a message is pushed to one of its inbound lists, without popping it.

A blocking pop would hold the message in this process alone. Instead, one RESP3 connection reads
the lists with ``CLIENT TRACKING`` on, and the server reports the next change. The same connection
carries the store's wake-ups. Without tracking, a blocking move of the first list onto itself waits
for that list, and the others are polled.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from redis.connection import AbstractConnection
from redis.exceptions import ResponseError

from taskmq.transport import Listener
from taskmq.transports._tokens import TokenListener

from .connections import SUPPORTS_RESP3
from .errors import FAILURES
from .server import Server

__all__ = ["ListWatcher", "Watch"]

logger = logging.getLogger("taskmq.redis")

RECONNECT_DELAY = 0.5
DRAIN_INTERVAL = 0.5
"""Seconds between socket reads while no thread waits, and between checks for close."""
FAST_POLL, SLOW_POLL = 0.05, 2.0
"""Default seconds between two polls without tracking: with several lists in use, and with one."""


class Watch(NamedTuple):
    """What a `ListWatcher` watches, and how often it may ask the server."""

    keys: Sequence[str]
    """The lists. The first is the one that most messages go to."""
    channels: Sequence[str]
    check_interval: float
    """Seconds of silence after which the lists are read again. That detects a dead connection."""
    poll_interval: float | None = None
    """Seconds between two polls without tracking; ``None`` for the defaults."""
    has_several_queues: bool = False


class _Signal(TokenListener):
    """A listener that only the watcher wakes."""

    def close(self) -> None:
        """There is nothing to release."""


class ListWatcher:
    """A `taskmq.transport.Listener` for lists and channels. Raises `TransportError` if it cannot
    connect; later it reconnects by itself, and signals after each attempt.

    The lists are read only while a thread waits, so a busy worker is not woken for every push.
    ``listen`` subscribes to the channels if this connection cannot.
    """

    def __init__(
        self, server: Server, watch: Watch, listen: Callable[[], Listener] = _Signal
    ) -> None:
        self.signals = 0
        """Counts the messages on the channels, and the reconnections, which may hide some."""
        self.on_reconnect: Callable[[], None] | None = None
        self.on_failure: Callable[[Exception], None] | None = None
        """Called when the connection fails, and after each failed attempt to replace it."""
        self.on_close: list[Callable[[], None]] = []
        self._server, self._watch = server, watch
        self._armed, self._closed = threading.Event(), threading.Event()
        self._polls_fast = watch.has_several_queues
        self.is_tracked = SUPPORTS_RESP3
        try:
            connection = self._connect_first()
        except FAILURES as error:
            raise server.translated(error) from error
        try:
            self._listener: Listener = _Signal() if self.is_tracked else listen()
        except BaseException:
            connection.disconnect()
            raise
        self.clear, self.wake = self._listener.clear, self._listener.wake
        self._thread = threading.Thread(
            target=self._run, args=(connection,), name="taskmq-lists", daemon=True
        )
        self._thread.start()

    def wait(self, timeout: float | None) -> bool:
        self._armed.set()
        return self._listener.wait(timeout)

    def call_back(self, on_change: Callable[[], None]) -> bool:
        self._armed.set()
        return self._listener.call_back(on_change)

    def close(self) -> None:
        self._closed.set()
        self._armed.set()
        self._listener.close()
        for callback in self.on_close:
            callback()

    def _signal(self) -> None:
        self._armed.clear()
        self.wake()

    def _connect_first(self) -> AbstractConnection:
        try:
            return self._connect()
        except ResponseError as error:
            logger.info("no CLIENT TRACKING (%s): polling the lists", error)
            self.is_tracked = False
            return self._connect()

    def _connect(self) -> AbstractConnection:
        connection = self._server.subscriber(3 if self.is_tracked else 2)
        try:
            if self.is_tracked:
                _ask(connection, "CLIENT", "TRACKING", "ON")
                _ask(connection, "PING")  # fails while the server is loading its data
                self._subscribe(connection)
        except BaseException:
            connection.disconnect()
            raise
        return connection

    def _subscribe(self, connection: AbstractConnection) -> None:
        """One reply confirms the whole command. The others are skipped later."""
        if self._watch.channels:
            connection.send_command("SUBSCRIBE", *self._watch.channels)
            connection.read_response(push_request=True)

    def _run(self, connection: AbstractConnection | None) -> None:
        while not self._closed.is_set():
            try:
                if connection is None:
                    connection = self._connect()
                    self._report_reconnect()
                (self._track if self.is_tracked else self._poll)(connection)
            except FAILURES as error:  # the worker's own calls report an outage
                logger.debug("cannot watch the lists of %s: %s", self._server.where, error)
                if connection is not None:
                    connection.disconnect()
                connection = None
                if self.on_failure is not None and not self._closed.is_set():
                    self.on_failure(error)
                self._signal()  # a server that refuses only this connection is polled this way
                self._closed.wait(RECONNECT_DELAY)
        if connection is not None:
            connection.disconnect()

    def _report_reconnect(self) -> None:
        self.signals += 1
        if self.on_reconnect is not None:
            self.on_reconnect()
        self._signal()

    def _track(self, connection: AbstractConnection) -> None:
        """The server reports one change for each read, so the lists are read again after it."""
        read_at, read_lists = 0.0, connection.pack_command("EXISTS", *self._watch.keys)
        reply_by: float | None = None
        while not self._closed.is_set():
            is_armed = self._armed.wait(DRAIN_INTERVAL)
            now = time.monotonic()
            if is_armed and reply_by is None and now >= read_at:
                connection.send_packed_command(read_lists)
                read_at, reply_by = now + self._watch.check_interval, now + self._server.timeout
            # A change before this wait is the worker's own pop, or is found by the next read.
            has_reply = connection.can_read(timeout=0)
            is_waiting = is_armed and not has_reply
            if is_waiting:
                has_reply = connection.can_read(timeout=DRAIN_INTERVAL)
                if not has_reply and reply_by is not None and time.monotonic() > reply_by:
                    raise TimeoutError("the server stopped responding")
            while has_reply:
                reply = connection.read_response(push_request=True)
                if isinstance(reply, int):
                    reply_by = None
                    if reply:
                        self._signal()
                elif reply is None or reply[0] == b"invalidate":  # redis-py 5.1+ gives None
                    read_at = 0.0
                    if is_waiting:
                        self._signal()
                elif reply[0] == b"message" and reply[2] != self._server.sender().encode():
                    self.signals += 1
                    self._signal()
                has_reply = connection.can_read(timeout=0)

    def _poll(self, connection: AbstractConnection) -> None:
        first, *others = self._watch.keys
        can_block = True
        while self._armed.wait() and not self._closed.is_set():
            is_fast = self._polls_fast or not can_block
            seconds = self._watch.poll_interval or (FAST_POLL if is_fast else SLOW_POLL)
            began = time.monotonic()
            if can_block and seconds > FAST_POLL:
                try:
                    found = self._wait_for_list(connection, first, seconds)
                except ResponseError:  # Redis 6.0, an ACL, or a full server
                    can_block = False
                    continue
                if not found and others and _ask(connection, "EXISTS", *others):
                    found = self._polls_fast = True
            else:
                found = bool(_ask(connection, "EXISTS", *self._watch.keys))
                self._closed.wait(0 if found else seconds)
            if found:
                self._signal()
                # The list of a paused queue stays full.
                self._closed.wait(began + FAST_POLL - time.monotonic())

    def _wait_for_list(self, connection: AbstractConnection, key: str, seconds: float) -> bool:
        """Moving the last item to the same end changes nothing."""
        connection.send_command("BLMOVE", key, key, "RIGHT", "RIGHT", seconds)
        reply_by = time.monotonic() + seconds + self._server.timeout
        while not connection.can_read(timeout=DRAIN_INTERVAL):
            if self._closed.is_set():
                return True
            if time.monotonic() > reply_by:
                raise TimeoutError("the server stopped responding")
        return connection.read_response() is not None


def _ask(connection: AbstractConnection, *command: Any) -> Any:
    connection.send_command(*command)
    return connection.read_response()
