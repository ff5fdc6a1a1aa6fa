"""The worker threads that move committed jobs from the outboxes to the store."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from taskmq.base.clock import Clock
from taskmq.base.threads.supervision import SupervisedThread
from taskmq.client.spool import Forwarded
from taskmq.errors import TaskmqError

from .outbox import Outbox

if TYPE_CHECKING:
    from taskmq.transport.outbox_table import CommitListener

__all__ = ["Relays"]

logger = logging.getLogger("taskmq.outbox")

POLL_INTERVAL = 1.0
"""Seconds between two checks without a wake-up, which cover another relay's death."""
BLIND_POLL_INTERVAL = 0.1
"""The same for a table whose commits wake nobody."""
FIRST_POLL_INTERVAL = 0.02
"""The same after jobs were relayed, doubled each time: of concurrent commits, few notify."""
RETRY_INTERVAL = 0.5
FULL_QUEUE_PAUSE = 0.1
FULL_QUEUE_FACTOR = 3
"""While jobs wait for a full queue, the relay pauses this many times as long as it has worked."""
PRUNE_INTERVAL = 600.0
JOIN_TIMEOUT = 2.0


class Relays:
    """One `Relay` for each outbox, with the same methods."""

    def __init__(self, outboxes: Sequence[Outbox], clock: Clock) -> None:
        self._relays = [Relay(each, clock) for each in outboxes]

    def start(self) -> None:
        for relay in self._relays:
            relay.start()

    def stop(self) -> None:
        for relay in self._relays:
            relay.stop()

    def drain(self) -> bool:
        return sum(relay.drain() for relay in self._relays) > 0


class Relay:
    """Relays from `start` to `stop`. Errors are logged, and the relay retries."""

    def __init__(self, outbox: Outbox, clock: Clock) -> None:
        self._outbox = outbox
        self._clock = clock
        self._stopping = threading.Event()
        self._thread = SupervisedThread(self._run, "taskmq-outbox")
        self._listener: CommitListener | None = None
        self._relaying = threading.Lock()
        self._has_relayed = False
        self._is_failing = False
        self._prune_at = 0.0
        self._poll_interval = POLL_INTERVAL

    def start(self) -> None:
        logger.info("relaying the outbox %s", self._outbox.url)
        self._thread.start()

    def stop(self) -> None:
        """End the thread. Jobs that were not relayed stay in the outbox."""
        self._stopping.set()
        if (listener := self._listener) is not None:
            listener.wake()
        if self._thread.ident is not None:
            self._thread.join(JOIN_TIMEOUT)

    def drain(self) -> bool:
        """Relay in the calling thread. Return whether the store may have got jobs since the last
        call, or may get some after an outage."""
        with self._relaying:
            try:
                if self._outbox.table.has_waiting():
                    self._flush(self._stopping.is_set)
            except TaskmqError as error:
                self._report(error)
            else:
                has_relayed, self._has_relayed = self._has_relayed, False
                return has_relayed
        self._stopping.wait(RETRY_INTERVAL)
        return True

    def _run(self) -> None:
        try:
            while not self._stopping.is_set():
                try:
                    self._relay_and_wait()
                except Exception as error:
                    self._report(error)
                    self._stopping.wait(RETRY_INTERVAL)
        finally:
            if self._listener is not None:
                self._listener.close()

    def _relay_and_wait(self) -> None:
        table, began = self._outbox.table, time.monotonic()
        if self._listener is None:
            self._listener = table.listen()
        self._listener.clear()
        done = Forwarded()
        if table.has_waiting():
            with self._relaying, table.relay_lock() as is_ours:
                if is_ours:
                    done = self._flush(self._should_yield)
        if began >= self._prune_at:
            self._prune_at = began + PRUNE_INTERVAL
            table.prune_duplicates(self._clock.now() - self._outbox.retention)
        if done.waiting and not done.stored:
            worked = time.monotonic() - began
            self._stopping.wait(max(FULL_QUEUE_PAUSE, FULL_QUEUE_FACTOR * worked))
        elif not done.waiting and not self._stopping.is_set():
            interval = FIRST_POLL_INTERVAL if done.stored else 2 * self._poll_interval
            longest = BLIND_POLL_INTERVAL if table.lacks_wakeups() else POLL_INTERVAL
            self._poll_interval = min(interval, longest)
            self._listener.wait(self._poll_interval)

    def _should_yield(self) -> bool:
        return self._stopping.is_set() or not self._outbox.table.renew_relay_lock()

    def _flush(self, should_stop: Callable[[], bool]) -> Forwarded:
        had_relayed, self._has_relayed = self._has_relayed, True  # an error can follow a success
        done = self._outbox.flush(should_stop)
        self._has_relayed = had_relayed or done.stored > 0
        if self._is_failing:
            self._is_failing = False
            logger.info("the outbox is relayed again")
        return done

    def _report(self, error: Exception) -> None:
        level = logging.DEBUG if self._is_failing else logging.WARNING
        self._is_failing = True
        trace = None if isinstance(error, TaskmqError) else error
        logger.log(level, "cannot relay the outbox; retrying: %s", error, exc_info=trace)
