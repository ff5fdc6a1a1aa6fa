"""Wake a worker for its queues: the store's channels, and any inbound lists.

A blocking pop would hold a message in this process alone. Instead, one RESP3 connection reads the
lists with ``CLIENT TRACKING`` on, and the server reports the next change. The same connection
carries the store's wake-ups, and lets idle workers take turns at listening (`WatchLock`). Without
it, a blocking move of the first list onto itself waits for that list, and the others are polled.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec.structs import replace
from redis.exceptions import ResponseError

from taskmq.base.deadlines import within
from taskmq.base.threads.bounded_waits import Wakeup
from taskmq.base.threads.supervision import SupervisedThread
from taskmq.errors import StoreFull, TransportError, TransportUnavailable
from taskmq.transport import Exchange, Listener, Reservation
from taskmq.transports._tokens import TokenListener
from taskmq.transports.redis.connections import SUPPORTS_RESP3, DeadlineConnection
from taskmq.transports.redis.errors import FAILURES, NotPrimaryError
from taskmq.transports.redis.server import Server

from .keys import Watch
from .subscription import DRAIN_INTERVAL, StoreKeys, Subscription, WatchLock

__all__ = ["ListWatcher", "WorkerWatchers"]

logger = logging.getLogger("taskmq.redis")

RECONNECT_DELAY = 0.5
RELEASE_TIMEOUT = 1.0
FAST_POLL, SLOW_POLL = 0.05, 2.0
"""Default seconds between two polls without tracking: with several lists in use, and with one."""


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
        self.lock = WatchLock(server, [*watch.keys, *watch.channels], watch.poll_interval)
        self.store_keys: StoreKeys | None = None
        self.is_closed = False
        self._disarmed_at: float | None = time.monotonic()  # None while a thread waits
        self._armed, self._closed = Wakeup(), threading.Event()
        self._polls_fast = watch.has_several_queues
        self._has_met_replica = False
        self.is_tracked = SUPPORTS_RESP3
        try:
            connection = self._connect_first()
        except FAILURES as error:
            raise server.translated(error) from error
        try:
            self._listener: Listener = _Signal() if self.is_tracked else listen()
        except BaseException:
            if connection is not None:
                connection.disconnect()
            raise
        self.clear = self._listener.clear
        if watch.keys and server.sentinels is not None:
            from .forwarder import start_forwarding  # imported lazily: only Sentinel needs it

            forward = partial(start_forwarding, server.options, server.sentinels, watch)
            server.sentinels.on_failover.add(forward)
            self.on_close.append(partial(server.sentinels.on_failover.discard, forward))
        if connection is not None:
            SupervisedThread(self._run, "taskmq-lists", (connection,)).start()

    def wait(self, timeout: float | None) -> bool:
        self._arm()
        return self._listener.wait(timeout)

    def call_back(self, on_change: Callable[[], None]) -> bool:
        self._arm()
        return self._listener.call_back(on_change)

    def wake(self) -> None:
        if self._disarmed_at is None:
            self._disarmed_at = time.monotonic()
        self._listener.wake()

    def close(self) -> None:
        commands = self.lock.release()
        self.is_closed = True
        self._closed.set()
        self._armed.set()
        self._listener.close()
        for callback in self.on_close:
            callback()
        if commands:  # the process may exit before the thread has noticed
            with suppress(*FAILURES), within(RELEASE_TIMEOUT):
                connection = self._server.subscriber(3)
                try:
                    for command in commands:
                        _ask(connection, *command)
                finally:
                    connection.disconnect()

    def join_group(self, keys: StoreKeys) -> None:
        """From now on, take turns at listening with the workers that have the same queues.

        The caller must be able to take any job of these queues whenever it waits, and must release
        `lock` when it takes one.
        """
        self.store_keys = keys
        self._armed.set()

    # -- subscription.Waiter -----------------------------------------------------------------

    def wait_until_armed(self, seconds: float) -> bool:
        if self._disarmed_at is not None:
            self._armed.take(seconds)
        return self._disarmed_at is None

    def busy_seconds(self) -> float:
        since = self._disarmed_at
        return 0.0 if since is None else time.monotonic() - since

    def wake_for_store(self) -> None:
        self.signals += 1
        self.wake()

    # -- the connection ----------------------------------------------------------------------

    def _arm(self) -> None:
        self._disarmed_at = None
        self._armed.set()

    def _connect_first(self) -> DeadlineConnection | None:
        """``None`` if there are no lists and RESP3 is unavailable."""
        if self.is_tracked:
            try:
                return self._connect()
            except ResponseError as error:
                logger.info("no RESP3 or CLIENT TRACKING (%s): every job wakes this worker", error)
                self.is_tracked = False
        return self._connect() if self._watch.keys else None

    def _connect(self) -> DeadlineConnection:
        connection = self._server.subscriber(3 if self.is_tracked else 2)
        try:
            if self._has_met_replica:
                with suppress(ResponseError):  # a primary that refuses writes can be watched
                    connection.require_primary()
                self._has_met_replica = False
            if self.is_tracked:
                if self._watch.keys:
                    _ask(connection, "CLIENT", "TRACKING", "ON")
                _ask(connection, "PING")  # fails while the server is loading its data
                self._subscribe(connection)
        except BaseException:
            connection.disconnect()
            raise
        return connection

    def _subscribe(self, connection: DeadlineConnection) -> None:
        """One reply confirms the whole command. The others are skipped later."""
        if self._watch.channels:
            connection.send_command("SUBSCRIBE", *self._watch.channels)
            connection.read_response(push_request=True)

    def _run(self, connection: DeadlineConnection | None) -> None:
        was_refused = False
        while not self.is_closed:
            try:
                if connection is None:
                    connection = self._connect()
                    if self.on_reconnect is not None and not was_refused:
                        self.on_reconnect()
                    self.wake_for_store()
                if self.is_tracked:
                    Subscription(self._server, connection, self._watch, self).run()
                else:
                    self._poll(connection)
            except FAILURES as error:  # the worker's own calls report an outage
                logger.debug("cannot watch the queues of %s: %s", self._server.where, error)
                was_refused = False
                self._has_met_replica |= isinstance(error, NotPrimaryError)
                if connection is not None:
                    connection.disconnect()
                    was_refused = self._leave_group(error)
                connection = None
                if self.on_failure is not None and not (was_refused or self._closed.is_set()):
                    self.on_failure(error)
                self.wake()  # a server that refuses only this connection is polled this way
                self._closed.wait(RECONNECT_DELAY)
        if connection is not None:
            connection.disconnect()

    def _leave_group(self, error: Exception) -> bool:
        """Listen without the lock after an error. Returns whether the server refused a command,
        as opposed to an outage."""
        failure = self._server.translated(error)
        is_refusal = isinstance(error, ResponseError) and not isinstance(
            failure, TransportUnavailable
        )
        is_lasting = is_refusal and not isinstance(failure, StoreFull)
        if is_lasting:
            logger.info("cannot use the watch lock (%s): every job wakes this worker", error)
        self.lock.suspend(forever=is_lasting)
        return is_refusal

    def _poll(self, connection: DeadlineConnection) -> None:
        first, *others = self._watch.keys
        can_block = True
        while not self.is_closed:
            if not self.wait_until_armed(DRAIN_INTERVAL):
                continue
            if connection.is_outdated:
                raise NotPrimaryError("the server has become a replica")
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
                self.wake()
                # The list of a paused queue stays full.
                self._closed.wait(began + FAST_POLL - time.monotonic())

    def _wait_for_list(self, connection: DeadlineConnection, key: str, seconds: float) -> bool:
        """Moving the last item to the same end changes nothing."""
        connection.send_command("BLMOVE", key, key, "RIGHT", "RIGHT", seconds)
        reply_by = time.monotonic() + seconds + self._server.timeout
        while not connection.can_read(timeout=DRAIN_INTERVAL):
            if self.is_closed or connection.is_superseded:
                return True
            if time.monotonic() > reply_by:
                raise TimeoutError("the server stopped responding")
        return connection.read_response() is not None


class WorkerWatchers:
    """The watchers of the workers that use one store object, by their queues."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._watchers: dict[ListWatcher, frozenset[str]] = {}

    def add(self, queues: Sequence[str], watcher: ListWatcher) -> None:
        self._watchers[watcher] = frozenset(queues)
        watcher.on_close.append(lambda: self._remove(watcher))

    def _remove(self, watcher: ListWatcher) -> None:
        self._watchers.pop(watcher, None)

    def begin(self, wanted: Reservation | None) -> WatchedExchange:
        """Call it before an exchange with this reservation. Raises `TransportError`."""
        if self._server.is_read_only:  # an exchange that finds no job would succeed
            self._server.require_writable()
        return WatchedExchange(self._server, self._watcher_of(wanted), wanted)

    def _watcher_of(self, wanted: Reservation | None) -> ListWatcher | None:
        """The watcher of the worker that makes this reservation, if it can listen for others. One
        with quotas cannot: it may have to leave a job that another worker could take.

        Of several with the same queues, only the first joins its group."""
        if wanted is None or wanted.quotas or not self._watchers:
            return None
        for watcher, queues in self._watchers.copy().items():  # other threads change it
            if wanted.queues.keys() == queues:
                return watcher
        return None


class WatchedExchange:
    """The effect of one exchange on its worker's watcher, if the worker has one."""

    def __init__(
        self, server: Server, watcher: ListWatcher | None, wanted: Reservation | None
    ) -> None:
        self._server, self._watcher, self._wanted = server, watcher, wanted
        self._turn = watcher.lock.jobs_left_in_turn(wanted.idle_slots) if watcher and wanted else 1
        uses_lua = server.mode is not False
        self.lock = watcher.lock.script_argument(self._turn) if watcher and uses_lua else None
        """The lock that the script has to release when the worker's turn ends."""

    def finish(self, exchange: Exchange) -> Exchange:
        """Pass the lock on if the turn has ended, unless the script has done that. A worker on
        standby gets no future deadline, since the lock's holder waits for it."""
        watcher, wanted = self._watcher, self._wanted
        if wanted is not None and self._server.sentinels is not None:
            self._server.sentinels.note_fetch(len(exchange.deliveries), wanted.limit)
        if watcher is None or wanted is None:
            return exchange
        if watcher.store_keys is None:
            uses_lua = self._server.mode is not False
            watcher.join_group(StoreKeys.of(self._server, list(wanted.queues), uses_lua=uses_lua))
        if not watcher.lock.is_in_use:
            return exchange
        commands = watcher.lock.release() if len(exchange.deliveries) >= self._turn else ()
        if commands and self.lock is None:
            with suppress(TransportError):  # the lock expires
                self._server.session(lambda connection: connection.pipeline(commands))
        if exchange.is_throttled or 0 < wanted.limit <= len(exchange.deliveries):
            watcher.wake()  # it stops waiting until the worker has room again
        due_at = None if exchange.is_throttled else exchange.next_due_at
        if watcher.lock.is_on_standby and due_at is not None and due_at > time.time():
            return replace(exchange, next_due_at=None)
        return exchange


def _ask(connection: DeadlineConnection, *command: Any) -> Any:
    connection.send_command(*command)
    return connection.read_response()
