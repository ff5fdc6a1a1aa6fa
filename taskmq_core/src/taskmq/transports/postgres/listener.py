"""Wake listeners after commits, using LISTEN on one shared connection.

A thread reads notifications and wakes the listeners concerned. It connects for the first listener
and reconnects after a loss, which wakes all listeners, since they may have missed something.
Without notifications (no connection, or a transaction pooler), listeners poll the server's
transaction snapshot, which changes with any commit in any of its databases. The interval grows
while no job is reserved.
"""

from __future__ import annotations

import select
import threading
import time
from collections.abc import Callable, Sequence

import msgspec
import psycopg

from taskmq.errors import TransportError
from taskmq.transports._poll import POLLIN, new_poll
from taskmq.transports._tokens import TokenListener
from taskmq.transports._wakeups import WakeupSocket

from . import fork
from .connection import Connection, connect
from .database import Database

__all__ = ["Hub", "PostgresListener"]

TOPICS = {"queues": 1, "jobs": 2, "kinds": 4}
"""Each channel, and the advisory lock that tells writers that it has a listener."""
FIRST_INTERVAL, LONGEST_INTERVAL = 0.01, 1.0
"""The polling interval without notifications, in seconds."""
FIRST_PAUSE, LONGEST_PAUSE = 0.1, 5.0
"""The backoff before reconnecting the listening connection, in seconds."""
SECONDS_TO_SUBSCRIBE = 5.0
PROBE_INTERVAL = 3.0
"""Seconds of silence before the listening connection is probed, and the probe's timeout. TCP
keepalives are not enough, because a proxy may answer them."""
PROBE = "SELECT 1 -- does the listening connection live?"
SNAPSHOT = "SELECT pg_current_snapshot()::text"

_decode = msgspec.json.Decoder(list[str]).decode


class PostgresListener(TokenListener):
    """A `taskmq.transport.Listener`, for one waiting thread."""

    def __init__(self, hub: Hub, wanted: dict[str, frozenset[str]]) -> None:
        super().__init__()
        self.wanted = wanted
        self._hub = hub
        self._snapshot: str | None = None
        self._interval = FIRST_INTERVAL
        self._reservations = hub.reservations

    def clear(self) -> None:
        super().clear()
        if not self._hub.is_listening:
            self._snapshot = self._hub.snapshot()

    def wait(self, timeout: float | None) -> bool:
        deadline = None if timeout is None else time.monotonic() + timeout
        while True:
            left = None if deadline is None else max(0.0, deadline - time.monotonic())
            if self._hub.is_listening or not any(self.wanted.values()):
                woken = self._take(left)
            else:
                woken = self._take(self._interval if left is None else min(left, self._interval))
                woken = woken or self._has_changed()
            if woken:
                self._tokens.put(None)  # it stays signalled until clear()
                return True
            if deadline is not None and time.monotonic() >= deadline:
                return False

    def call_back(self, on_change: Callable[[], None]) -> bool:
        # If the connection is lost after this check, the hub wakes all listeners.
        return self._hub.is_listening and super().call_back(on_change)

    def close(self) -> None:
        self._hub.leave(self)
        self.wake()

    def _has_changed(self) -> bool:
        now = self._hub.snapshot()
        # The commits may be unrelated, so poll quickly only while that yields jobs.
        reservations = self._hub.reservations
        self._interval = (
            min(2 * self._interval, LONGEST_INTERVAL)
            if reservations == self._reservations
            else FIRST_INTERVAL
        )
        self._reservations = reservations
        return now is None or now != self._snapshot


class Hub:
    """The state shared by one process's listeners on one store."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self.reservations = 0
        """The number of exchanges that have reserved jobs."""
        self._begin()
        fork.watch(self)

    def _begin(self) -> None:
        self._lock = threading.Lock()
        self._listeners: set[PostgresListener] = set()
        self._topics: set[str] = set()
        self._subscribed = threading.Event()  # the thread has handled the last request
        self._thread: threading.Thread | None = None
        self._wakeup: WakeupSocket | None = None
        self._closed = False
        self.is_listening = False

    def listen(
        self, queues: Sequence[str], jobs: Sequence[str], kinds: Sequence[str]
    ) -> PostgresListener:
        """A new listener, which is notified of every commit from now on."""
        wanted = {"queues": frozenset(queues), "jobs": frozenset(jobs), "kinds": frozenset(kinds)}
        listener = PostgresListener(self, wanted)
        topics = {topic for topic, names in wanted.items() if names}
        with self._lock:
            self._listeners.add(listener)
            new = topics - self._topics
            self._topics |= topics
        if new and not self._database.options.pooler:
            self._subscribe()
        listener.clear()
        return listener

    def leave(self, listener: PostgresListener) -> None:
        with self._lock:
            self._listeners.discard(listener)

    def close(self) -> None:
        """End every wait, and the thread."""
        self._closed = True
        self._wake_all()
        self._wake_thread()
        thread = self._thread
        if thread is not None and thread is not threading.current_thread():
            thread.join(SECONDS_TO_SUBSCRIBE)

    def snapshot(self) -> str | None:
        """A value that changes with every commit in any of the server's databases.

        ``None`` on an error, which the caller's next query will then report.
        """
        try:
            return str(self._database.call(SNAPSHOT)[0][0])
        except TransportError:
            return None

    # -- the thread --------------------------------------------------------------------------

    def _subscribe(self) -> None:
        self._subscribed.clear()
        with self._lock:
            if self._thread is None:
                self._wakeup = WakeupSocket()
                self._thread = threading.Thread(
                    target=self._run, args=[self._wakeup], name="taskmq-listen", daemon=True
                )
                self._thread.start()
        self._wake_thread()
        self._subscribed.wait(SECONDS_TO_SUBSCRIBE)

    def _wake_thread(self) -> None:
        if (wakeup := self._wakeup) is not None:
            wakeup.wake()

    def _run(self, wakeup: WakeupSocket) -> None:
        pause = FIRST_PAUSE
        while not self._closed:
            try:
                with connect(self._database.options) as connection:
                    self._database.detect_pooler(connection)
                    if self._database.options.pooler:
                        self._subscribed.set()
                        break
                    connection.add_notify_handler(self._on_notify)
                    pause = FIRST_PAUSE
                    self._serve(connection, wakeup)
            except (psycopg.Error, OSError):
                self.is_listening = False
                self._subscribed.set()
                self._wake_all()
                if not self._closed:
                    select.select([wakeup], [], [], pause)
                    wakeup.drain()
                pause = min(2 * pause, LONGEST_PAUSE)
        self._wakeup = None
        wakeup.close()

    def _serve(self, connection: Connection, wakeup: WakeupSocket) -> None:
        subscribed: set[str] = set()
        poll = new_poll()
        poll.register(connection.fileno(), POLLIN)
        poll.register(wakeup, POLLIN)
        while not self._closed:
            wakeup.drain()
            for topic in self._topics - subscribed:
                self._listen_to(connection, topic)
                subscribed.add(topic)
            if subscribed >= self._topics:
                if not self.is_listening:
                    self.is_listening = True
                    self._wake_all()
                self._subscribed.set()
            if not poll.poll(PROBE_INTERVAL * 1000):
                connection.call_timeout = PROBE_INTERVAL
                connection.execute(PROBE)
            connection.pgconn.consume_input()
            while notification := connection.pgconn.notifies():
                self._dispatch(notification.relname, notification.extra, notification.be_pid)
        self.is_listening = False

    def _listen_to(self, connection: Connection, topic: str) -> None:
        schema = self._database.options.schema
        connection.execute(f'LISTEN "{schema}.{topic}"')
        # Wait for transactions that saw no listener, so that their commits are visible afterwards.
        connection.execute(
            "SELECT pg_advisory_lock_shared(hashtext(%s), %s)", (schema, TOPICS[topic])
        )

    def _on_notify(self, notify: psycopg.Notify) -> None:
        self._dispatch(notify.channel.encode(), notify.payload.encode(), notify.pid)

    def _dispatch(self, channel: bytes, payload: bytes, pid: int) -> None:
        topic = channel.decode().rpartition(".")[2]
        if topic == "queues":
            # A reservation changes the next deadline. The process that made it already knows.
            if payload[:1] == b"r" and pid in self._database.pids:
                return
            payload = payload[1:]
        names = frozenset(_decode(payload)) if payload else None
        with self._lock:
            for listener in self._listeners:
                wanted = listener.wanted[topic]
                if wanted and (names is None or not wanted.isdisjoint(names)):
                    listener.wake()

    def _wake_all(self) -> None:
        with self._lock:
            for listener in self._listeners:
                listener.wake()

    # -- fork.ForkAware ----------------------------------------------------------------------

    def after_fork_in_child(self) -> None:
        """The thread and connection are the parent's. Inherited listeners fall back to polling."""
        wakeup = self._wakeup
        self._begin()
        if wakeup is not None:
            wakeup.close()
