"""A process's connections to one database: shared, waited for, and closed when idle. See ADR 45."""

from __future__ import annotations

import contextlib
import threading
import time
from collections import deque
from collections.abc import Callable

import psycopg
from psycopg.pq import TransactionStatus

from taskmq.base.deadlines import left
from taskmq.base.threads.bounded_waits import Wakeup
from taskmq.base.threads.supervision import SupervisedThread
from taskmq.base.threads.thread_names import IDLE_CONNECTIONS_THREAD
from taskmq.errors import TransportBusy, TransportUnavailable
from taskmq.jobs.ids import random_fraction

from .connection import Connection
from .errors import is_out_of_connections
from .options import Options

__all__ = ["Pool"]

GROW_AFTER = 0.005
"""Seconds that a call waits for a busy connection before it opens another."""
URGENT_AFTER = 1.0
"""The same while another is being opened, or the server is crowded."""
CROWDED_FOR = 5.0
"""Seconds for which a server counts as crowded after a new connection has found it so."""
CROWDED_LIFETIME = 1.0
"""Seconds after which such a connection is closed, so that processes take turns."""
SURPLUS_IDLE_TIMEOUT, LAST_IDLE_TIMEOUT = 10.0, 60.0
"""Seconds without use after which a connection is closed, if there are others and if not."""
CHECK_INTERVAL = 0.5
REFUSED_PAUSE, LONGEST_PAUSE = 0.1, 0.25
SECONDS_TO_CANCEL = 1.0


class Handover:
    """Passes connections to one waiting call. `put` is safe in a signal handler."""

    def __init__(self) -> None:
        self._connections: deque[Connection] = deque()
        self._arrival = Wakeup()

    def empty(self) -> bool:
        return not self._connections

    def put(self, connection: Connection) -> None:
        self._connections.append(connection)
        self._arrival.set()

    def get(self, timeout: float = 0.0) -> Connection | None:
        if not self._connections:
            self._arrival.take(timeout)
        return self._connections.popleft() if self._connections else None


class Pool:
    """Safe for threads. A forked child needs a new one."""

    def __init__(self, options: Options) -> None:
        self.keeps_one = False
        """Whether the last connection stays open. A worker must not lose it to other programs."""
        self.pids: dict[int, Connection] = {}
        """The open connections, by the process id of their session."""
        self._options = options
        self._idle: list[Connection] = []  # the most recently used is last
        self._waiters: deque[Handover] = deque()
        self._lock = threading.RLock()  # a signal handler may submit a job
        self._size = 0  # with those that are being opened
        self._opening = 0
        self._crowded_until = 0.0
        self._retry_at = 0.0
        self._refusal: psycopg.Error | None = None
        self._closer: threading.Thread | None = None
        self._closing = Wakeup()
        self._is_closed = False

    def take(self, open_one: Callable[[], Connection]) -> Connection:
        """An idle or a new connection, which must be given back or discarded.

        Raises `TransportUnavailable`, and the errors of ``open_one``.
        """
        if self._is_closed:
            raise TransportUnavailable(f"this transport on {self._options.where} is closed")
        while True:
            try:
                connection = self._idle.pop()
            except IndexError:
                return self._wait(open_one)
            if not connection.has_input():
                return connection
            self.discard(connection)

    def lend(self) -> Connection | None:
        """An idle connection for an event loop, without waiting.

        A program can block its loop for any time, so threads must be able to get another. A worker
        must already have that one.
        """
        with self._lock:
            can_grow = not self.keeps_one and time.monotonic() >= self._crowded_until
            usable = self._options.connections if can_grow else len(self.pids)
            if sum([each.is_lent for each in self.pids.values()]) + 1 >= usable:
                return None
            try:
                connection = self._idle.pop()
            except IndexError:
                return None
            if not connection.needs_begin and not connection.has_input():
                connection.is_lent = True
                return connection
            self._idle.append(connection)
        return None

    def give_back(self, connection: Connection) -> None:
        now = connection.used_at = time.monotonic()
        with self._lock:
            if self._waiters and not connection.closed:
                self._waiters.popleft().put(connection)
                return
            is_spent = now >= connection.closes_at and not self._is_kept()
            if not (is_spent or self._is_closed or connection.closed):
                self._idle.append(connection)
                return
        self.discard(connection)

    def discard(self, connection: Connection) -> None:
        with self._lock:
            self._size -= 1
            self.pids.pop(connection.pid, None)
        with contextlib.suppress(psycopg.Error):
            if connection.info.transaction_status == TransactionStatus.ACTIVE:
                # The abandoned statement may hold locks. Cancel it in a thread, since the caller
                # has already timed out.
                threading.Thread(
                    target=_cancel, args=(connection,), name="taskmq-cancel", daemon=True
                ).start()
                return
        connection.close()

    def discard_idle(self) -> None:
        with contextlib.suppress(IndexError):
            while True:
                self.discard(self._idle.pop())

    def close(self) -> None:
        self._is_closed = True
        self._closing.set()
        self.discard_idle()

    def _wait(self, open_one: Callable[[], Connection]) -> Connection:
        """Wait in line for a connection, and open one if that is allowed."""
        began = now = time.monotonic()
        timeout = left(self._options.timeout)
        handover = Handover()
        try:
            while True:
                with self._lock:
                    with contextlib.suppress(IndexError):
                        handover.put(self._idle.pop())
                    opens = handover.empty() and self._may_open(now, now - began)
                    if opens:
                        self._leave_line(handover)
                        self._size += 1
                        self._opening += 1
                    elif handover.empty() and handover not in self._waiters:
                        self._waiters.append(handover)
                    pause = min(GROW_AFTER * len(self._waiters), LONGEST_PAUSE)
                connection = self._open(open_one) if opens else handover.get(timeout=pause)
                if connection is not None:
                    return connection
                now = time.monotonic()
                if now - began >= timeout:
                    raise self._refusal or TransportBusy(
                        f"{self._options.where}: all {self._size} connections were in use for "
                        f"{timeout:.3g} s; allow more with ?connections="
                    )
        finally:
            with self._lock:
                self._leave_line(handover)
            while (unused := handover.get()) is not None:
                self.give_back(unused)

    def _leave_line(self, handover: Handover) -> None:
        with contextlib.suppress(ValueError):
            self._waiters.remove(handover)

    def _may_open(self, now: float, waited: float) -> bool:
        if self._size >= self._options.connections or now < self._retry_at:
            return False
        if self._size == 0:
            return True
        is_cautious = self._opening > 0 or now < self._crowded_until
        return waited >= (URGENT_AFTER if is_cautious else GROW_AFTER)

    def _open(self, open_one: Callable[[], Connection]) -> Connection | None:
        """A new connection; ``None`` if the server refuses one and waiting may help."""
        try:
            connection = open_one()
        except BaseException as error:
            with self._lock:
                self._size -= 1
                self._opening -= 1
            if not isinstance(error, psycopg.OperationalError):
                raise
            if not self.pids and not is_out_of_connections(error):
                raise
            now = time.monotonic()
            self._refusal, self._crowded_until = error, now + CROWDED_FOR
            self._retry_at = now + REFUSED_PAUSE * (0.5 + random_fraction())
            return None
        with self._lock:
            self._opening -= 1
            self._refusal = None
            self.pids[connection.pid] = connection
            if connection.is_crowded:
                now = time.monotonic()
                self._crowded_until = now + CROWDED_FOR
                connection.closes_at = now + CROWDED_LIFETIME
            self._start_closer()
        return connection

    def _is_kept(self) -> bool:
        return self.keeps_one and len(self.pids) == 1

    def _start_closer(self) -> None:
        if self._closer is None:
            closer = SupervisedThread(self._close_idle, IDLE_CONNECTIONS_THREAD)
            with contextlib.suppress(RuntimeError):  # the interpreter is exiting
                closer.start()
                self._closer = closer

    def _close_idle(self) -> None:
        """Close idle connections, until none is left that could be closed."""
        while not self._is_closed:
            self._closing.take(CHECK_INTERVAL)
            for connection in list(self._idle):
                with self._lock:
                    if not self._is_due(connection):
                        continue
                    try:
                        self._idle.remove(connection)
                    except ValueError:  # it is in use again
                        continue
                self.discard(connection)
            with self._lock:
                if not self.pids or self._is_kept():
                    self._closer = None
                    return

    def _is_due(self, connection: Connection) -> bool:
        timeout = SURPLUS_IDLE_TIMEOUT if len(self.pids) > 1 else LAST_IDLE_TIMEOUT
        due_at = min(connection.used_at + timeout, connection.closes_at)
        return time.monotonic() >= due_at and not self._is_kept()


def _cancel(connection: Connection) -> None:
    with contextlib.suppress(psycopg.Error):
        connection.cancel_safe(timeout=SECONDS_TO_CANCEL)
    connection.close()
