"""Wake listeners after commits, using LISTEN on one shared connection.

A thread reads notifications and wakes the listeners concerned. It connects for the first listener,
and disconnects some time after the last. It reconnects after a loss, which wakes all listeners,
since they may have missed something. Without notifications (no connection, or a transaction
pooler), listeners poll the server's transaction snapshot, which changes with any commit in any of
its databases. The interval grows while no job is reserved.

Workers' listeners are not all woken by each job; see `standby`.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence

import msgspec
import psycopg

from taskmq.base.threads.supervision import SupervisedThread
from taskmq.errors import TransportError
from taskmq.transport import Exchange, Reservation, WorkerQueues
from taskmq.transports._poll import POLLIN, new_poll
from taskmq.transports._sql_constants import MAX_STANDBY_QUEUES
from taskmq.transports._tokens import TokenListener
from taskmq.transports._wakeups import WakeupSocket

from . import fork
from .connection import connect
from .database import Database
from .standby import Standby, next_silent_pause
from .subscriptions import PROBE_INTERVAL, WORK, Subscriptions

__all__ = ["Hub", "PostgresListener"]

FIRST_INTERVAL, LONGEST_INTERVAL = 0.01, 1.0
"""The polling interval without notifications, in seconds."""
FIRST_PAUSE, LONGEST_PAUSE = 0.1, 5.0
"""The backoff before reconnecting the listening connection, in seconds."""
SECONDS_TO_SUBSCRIBE = 5.0
UNSUBSCRIBE_AFTER = 10.0
"""Seconds for which a topic stays subscribed without a listener."""
SNAPSHOT = "SELECT pg_current_snapshot()::text"

_decode_names = msgspec.json.Decoder(list[str]).decode
_decode_work = msgspec.json.Decoder(tuple[str, str | None, list[int]]).decode


class PostgresListener(TokenListener):
    """A `taskmq.transport.Listener`, for one waiting thread."""

    def __init__(self, hub: Hub, wanted: dict[str, frozenset[str]]) -> None:
        super().__init__()
        self.wanted = wanted
        """The names of interest, by topic."""
        self.standby: Standby | None = None
        self.is_subscribed = threading.Event()
        """The hub's thread has subscribed for this listener, or has failed to."""
        self.silent_pause: float | None = None
        """The backoff while transactions that began before this listener may add jobs."""
        self._hub = hub
        self._snapshot: str | None = None
        self._interval = FIRST_INTERVAL
        self._reservations = hub.reservations

    def clear(self) -> None:
        super().clear()
        if not self._hub.is_listening:
            self._snapshot = self._hub.snapshot()

    def wait(self, timeout: float | None) -> bool:
        self._record_wait()
        deadline = None if timeout is None else time.monotonic() + timeout
        while True:
            left = None if deadline is None else max(0.0, deadline - time.monotonic())
            if self._hub.is_listening or not (self.wanted or self.standby):
                woken = super().wait(left)
            else:
                woken = super().wait(self._interval if left is None else min(left, self._interval))
                if not woken and self._has_changed():
                    self._wakeup.set()  # it stays signalled until clear()
                    return True
            if woken:
                return True
            if deadline is not None and time.monotonic() >= deadline:
                return False

    def call_back(self, on_change: Callable[[], None]) -> bool:
        self._record_wait()
        # If the connection is lost after this check, the hub wakes all listeners.
        return self._hub.is_listening and super().call_back(on_change)

    def call_back_on_next(self, on_change: Callable[[], None]) -> bool:
        """`clear` and `call_back`, without ever querying the server."""
        super().clear()
        return self.call_back(on_change)

    def wake(self) -> None:
        if self.standby is not None:
            self.standby.record_wake()
        super().wake()

    def close(self) -> None:
        self._hub.leave(self)
        self.wake()

    def _record_wait(self) -> None:
        if self.standby is not None and self.standby.record_wait():
            self._hub.wake_thread()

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
        self._standbys: list[Standby] = []  # replaced, never changed in place
        self._topics: dict[str, float] = {}  # when each last had a listener
        self._subscribed: set[str] = set()  # the topics for which a new listener need not wait
        self._thread: threading.Thread | None = None
        self._wakeup: WakeupSocket | None = None
        self._closed = False
        self.is_listening = False

    def listen(
        self, queues: Sequence[str], jobs: Sequence[str], kinds: Sequence[str]
    ) -> PostgresListener:
        """A new listener, which is notified of every commit from now on."""
        stands_by = isinstance(queues, WorkerQueues) and self._can_stand_by(queues)
        given = {"queues": () if stands_by else queues, "jobs": jobs, "kinds": kinds}
        wanted = {topic: frozenset(names) for topic, names in given.items() if names}
        listener = PostgresListener(self, wanted)
        with self._lock:
            self._listeners.add(listener)
            if stands_by:
                listener.standby = Standby(queues, listener.wake)
                self._standbys = [*self._standbys, listener.standby]
            self._topics.update(dict.fromkeys(wanted, time.monotonic()))
            must_wait = bool(queues or wanted.keys() - self._subscribed)
            if not must_wait:
                listener.is_subscribed.set()
            elif self._database.options.pooler:
                must_wait = False
            elif self._thread is None:
                self._wakeup = WakeupSocket()
                self._thread = SupervisedThread(self._run, "taskmq-listen", [self._wakeup])
                self._thread.start()
        if must_wait:
            self.wake_thread()
            listener.is_subscribed.wait(SECONDS_TO_SUBSCRIBE)
        listener.clear()
        return listener

    def listen_at_once(self, job_id: str) -> PostgresListener | None:
        """`listen` for one job, if that needs no wait."""
        with self._lock:
            if not self.is_listening or "jobs" not in self._subscribed:
                return None
            listener = PostgresListener(self, {"jobs": frozenset((job_id,))})
            self._listeners.add(listener)
            self._topics["jobs"] = time.monotonic()
        return listener

    def _can_stand_by(self, queues: Sequence[str]) -> bool:
        if not 0 < len(queues) <= MAX_STANDBY_QUEUES:  # each takes an advisory lock
            return False
        try:
            self._database.prepare()  # It detects a pooler.
        except TransportError:  # the worker's first exchange reports it
            return False
        return not self._database.options.pooler

    def leave(self, listener: PostgresListener) -> None:
        with self._lock:
            self._listeners.discard(listener)
        if listener.standby is not None:
            listener.standby.is_closed = True
            self.wake_thread()

    def record_exchange(self, reservation: Reservation, answer: Exchange) -> Exchange:
        """Learn whether the worker has room left. A spare gets no future deadline: the workers in
        the slots watch it."""
        if answer.deliveries:
            self.reservations += 1
        standbys = self._standbys
        if len(standbys) != 1 or reservation.jobs is not None:
            return answer
        (standby,) = standbys
        if standby.queues != reservation.queues.keys():
            return answer
        if standby.record_exchange(reservation, answer):
            self.wake_thread()
        due_at = answer.next_due_at
        if due_at is not None and self.is_listening and standby.is_spare and due_at > time.time():
            return msgspec.structs.replace(answer, next_due_at=None)
        return answer

    def close(self) -> None:
        """End every wait, and the thread."""
        self._closed = True
        self._wake_all()
        self.wake_thread()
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

    def wake_thread(self) -> None:
        if (wakeup := self._wakeup) is not None:
            wakeup.wake()

    # -- the thread --------------------------------------------------------------------------

    def _run(self, wakeup: WakeupSocket) -> None:
        pause = FIRST_PAUSE
        while not self._closed and self._thread is threading.current_thread():
            try:
                with connect(self._database.options) as connection:
                    self._database.configure(connection)
                    if self._database.options.pooler:
                        self._release_waiting()
                        break
                    session = Subscriptions(self._database, connection, self._dispatch)
                    for standby in self._standbys:
                        standby.reset()
                    while (timeout := self._update(session, wakeup)) is not None:
                        pause = FIRST_PAUSE
                        self._sleep(session, wakeup, timeout)
            except (psycopg.Error, OSError, TransportError):
                if self._thread is not threading.current_thread():
                    break
                self.is_listening = False
                self._release_waiting()
                self._wake_all()
                if not self._closed:
                    poll = new_poll()
                    poll.register(wakeup, POLLIN)
                    poll.poll(pause * 1000)
                    wakeup.drain()
                pause = min(2 * pause, LONGEST_PAUSE)
        wakeup.close()

    def _sleep(self, session: Subscriptions, wakeup: WakeupSocket, timeout: float) -> None:
        poll = new_poll()
        poll.register(session.fileno(), POLLIN)
        poll.register(wakeup, POLLIN)
        if not session.receive():
            poll.poll(max(0.0, timeout) * 1000)
            session.receive()

    def _update(self, session: Subscriptions, wakeup: WakeupSocket) -> float | None:
        """Do what is due. Returns the seconds until the next time, or ``None`` to disconnect."""
        wakeup.drain()
        now = time.monotonic()
        with self._lock:
            listeners, standbys = list(self._listeners), self._standbys
            for listener in listeners:
                self._topics.update(dict.fromkeys(listener.wanted, now))
            self._topics = {
                topic: at for topic, at in self._topics.items() if now - at < UNSUBSCRIBE_AFTER
            }
            topics = set(self._topics)
            self._subscribed &= topics
            if self._closed or not (topics or standbys):
                self._thread, self.is_listening = None, False
                return None
        due_at = self._poll_standbys(session, standbys, now)
        if standbys:
            now = time.monotonic()
            if any(standby.needs_notifications(now) for standby in standbys):
                topics.add(WORK)
        if WORK in session.subscribe(topics):
            for standby in standbys:  # a job may have come between its poll and the LISTEN
                standby.poll_soon()
            due_at = now
        with self._lock:
            self._subscribed = topics & self._topics.keys()
        if not self.is_listening:
            self.is_listening = True
            for listener in listeners:
                listener.silent_pause = 0.0 if "queues" in listener.wanted else None
            self._wake_all()
        for listener in listeners:
            if "queues" in listener.wanted:
                due_at = min(due_at, now + self._watch_silent_writers(session, listener))
            listener.is_subscribed.set()
        return min(due_at, session.probe()) - time.monotonic()

    def _poll_standbys(self, session: Subscriptions, standbys: list[Standby], now: float) -> float:
        """Returns the time of the next poll."""
        due_at = now + PROBE_INTERVAL
        for standby in standbys:
            if standby.is_closed:
                standby.poll(session.run, now)
                with self._lock:
                    self._standbys = [each for each in self._standbys if each is not standby]
                due_at = now
            elif standby.next_poll_at(now) <= now:
                standby.poll(session.run, now)
            due_at = min(due_at, standby.next_poll_at(now))
        return due_at

    def _watch_silent_writers(self, session: Subscriptions, listener: PostgresListener) -> float:
        """Wake a listener at intervals while an earlier transaction may commit jobs without a
        notification. Returns the seconds until the next time."""
        if not listener.is_subscribed.is_set():
            listener.silent_pause = 0.0
        if listener.silent_pause is None:
            return PROBE_INTERVAL
        is_open = session.has_silent_writers(listener.wanted["queues"])
        listener.wake()
        listener.silent_pause = next_silent_pause(listener.silent_pause) if is_open else None
        return listener.silent_pause or PROBE_INTERVAL

    def _dispatch(self, topic: str, payload: bytes, pid: int) -> None:
        if topic == WORK:
            notification, now = _decode_work(payload), time.monotonic()
            for standby in self._standbys:
                standby.on_notification(*notification, now)
            return
        if topic == "queues":
            # A reservation changes the next deadline. The process that made it already knows.
            if payload[:1] == b"r" and pid in self._database.pids:
                return
            payload = payload[1:]
        names = frozenset(_decode_names(payload)) if payload else None
        with self._lock:
            for listener in self._listeners:
                wanted = listener.wanted.get(topic)
                if wanted and (names is None or not wanted.isdisjoint(names)):
                    listener.wake()

    def _wake_all(self) -> None:
        with self._lock:
            for listener in self._listeners:
                listener.wake()

    def _release_waiting(self) -> None:
        """Let the calls of `listen` return. Their listeners poll."""
        with self._lock:
            self._subscribed = set(self._topics)
            for listener in self._listeners:
                listener.is_subscribed.set()

    # -- fork.ForkAware ----------------------------------------------------------------------

    def after_fork_in_child(self) -> None:
        """The thread and connection are the parent's. Inherited listeners fall back to polling."""
        wakeup = self._wakeup
        self._begin()
        if wakeup is not None:
            wakeup.close()
