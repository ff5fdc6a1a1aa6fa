"""Wake a worker when a message is pushed to one of its inbound lists, without popping it.

A blocking pop would hold the message in this process alone. Instead the lists are read with
``CLIENT TRACKING`` on, and the server reports the next change. A server without that is polled.
"""

from __future__ import annotations

import contextlib
import logging
import threading
from collections.abc import Callable, Sequence
from typing import Any

from redis.connection import AbstractConnection
from redis.exceptions import ResponseError

from taskmq.transport import Listener

from .errors import FAILURES
from .server import Server

__all__ = ["ListWatcher"]

logger = logging.getLogger("taskmq.redis")

RECHECK = 5.0
"""Seconds between two reads while nothing is reported; they also detect a dead connection."""
POLL_INTERVAL = 0.05
RECONNECT_DELAY = 0.5


class ListWatcher:
    """A `taskmq.transport.Listener` that also wakes for the lists ``keys``, once per `arm`."""

    def __init__(self, server: Server, keys: Sequence[str], listener: Listener) -> None:
        self._server, self._keys = server, keys
        self._listener = listener
        self.on_close: list[Callable[[], None]] = [listener.close]
        self._armed, self._closed = threading.Event(), threading.Event()
        self._armed.set()
        self.clear, self.wait = listener.clear, listener.wait
        self.call_back, self.wake = listener.call_back, listener.wake
        threading.Thread(target=self._run, name="taskmq-lists", daemon=True).start()

    def arm(self) -> None:
        """The worker has room. A busy one is not woken for every push."""
        self._armed.set()

    def close(self) -> None:
        self._closed.set()
        self._armed.set()
        for callback in self.on_close:
            callback()

    def _run(self) -> None:
        while not self._closed.is_set():
            try:
                with contextlib.ExitStack() as stack:
                    self._watch(self._connect(stack), self._connect(stack))
            except FAILURES as error:  # the worker's own calls report an outage
                logger.debug("cannot watch the lists of %s: %s", self._server.where, error)
                self._closed.wait(RECONNECT_DELAY)

    def _connect(self, stack: contextlib.ExitStack) -> AbstractConnection:
        connection = self._server.subscriber()
        stack.callback(connection.disconnect)
        return connection

    def _watch(self, reader: AbstractConnection, reports: AbstractConnection) -> None:
        is_tracked = _start_tracking(reader, reports)
        while not self._closed.is_set():
            self._armed.wait()
            if _ask(reader, "EXISTS", *self._keys):
                self._armed.clear()
                self.wake()
            if not is_tracked:
                self._closed.wait(POLL_INTERVAL)
            elif not self._closed.is_set():
                _wait_for_change(reports)


def _start_tracking(reader: AbstractConnection, reports: AbstractConnection) -> bool:
    try:
        _ask(reader, "CLIENT", "TRACKING", "ON", "REDIRECT", _ask(reports, "CLIENT", "ID"))
        _ask(reports, "SUBSCRIBE", "__redis__:invalidate")
    except ResponseError as error:
        logger.info("no CLIENT TRACKING (%s): polling every %g s", error, POLL_INTERVAL)
        return False
    return True


def _wait_for_change(reports: AbstractConnection) -> None:
    if not reports.can_read(timeout=RECHECK):
        _ask(reports, "PING")
    while reports.can_read(timeout=0):
        reports.read_response()


def _ask(connection: AbstractConnection, *command: Any) -> Any:
    connection.send_command(*command)
    return connection.read_response()
