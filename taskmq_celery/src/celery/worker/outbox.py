"""Buffer a worker's events, and send them from a background thread.

Callers (tasks, signal handlers and the worker) therefore never block on the broker.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from celery._bridge.bounded_waits import Wakeup
from celery._bridge.supervision import SupervisedThread
from celery.utils.log import get_logger

__all__ = ("Outbox",)

logger = get_logger(__name__)

LINGER = 0.1
"""Seconds to wait for more events before sending a batch."""
MAX_BATCH_SIZE = 500
IDLE_TIMEOUT = 3600.0
MAX_BUFFERED = 20_000
"""The buffer size. Further events are dropped and counted."""
FIRST_BACKOFF, MAX_BACKOFF = 0.5, 10.0

PendingEvent = tuple[str, dict[str, Any]]


class RepeatedCall:
    """A function that the sender thread calls at an interval."""

    def __init__(self, secs: float, fun: Callable[..., Any], args: Sequence[Any]) -> None:
        self.secs, self.fun, self.args = secs, fun, args
        self.due = time.monotonic() + secs
        self.cancelled = False

    def cancel(self) -> None:
        self.cancelled = True


class Outbox:
    """Sends batches with ``send``, in the order in which events were put, from its own thread.

    If ``send`` raises, ``disconnect`` is called and the batch is retried with exponential backoff.
    """

    def __init__(
        self,
        send: Callable[[Sequence[PendingEvent]], None],
        disconnect: Callable[[], None],
        name: str,
    ) -> None:
        self._send, self._disconnect = send, disconnect
        self._queue: deque[PendingEvent] = deque()
        self._wakeup = Wakeup()
        self._repeated: list[RepeatedCall] = []
        self._lost = 0
        self._closing, self._urgent = threading.Event(), threading.Event()
        self._thread = SupervisedThread(self._run, name)
        self._thread.start()

    def put(self, event: PendingEvent, *, is_urgent: bool = False) -> None:
        """Buffer an event without blocking. An urgent one ends the wait for a fuller batch."""
        if len(self._queue) < MAX_BUFFERED:
            self._queue.append(event)
            self._wakeup.set()
            if is_urgent:
                self._urgent.set()
        else:
            self._lost += 1

    def call_repeatedly(
        self, secs: float, fun: Callable[..., Any], args: Sequence[Any] = (), **_: Any
    ) -> RepeatedCall:
        """Call a function every ``secs`` seconds in the sender thread."""
        call = RepeatedCall(secs, fun, args)
        self._repeated.append(call)
        self._wakeup.set()  # its current wait may be longer than the interval
        return call

    def cancel(self, call: RepeatedCall) -> None:
        """Cancel a repeated call."""
        call.cancel()

    def close(self, timeout: float) -> None:
        """Send the buffered events and stop, waiting at most ``timeout`` seconds."""
        self._closing.set()
        self._urgent.set()
        self._wakeup.set()
        self._thread.join(timeout)

    # -- the thread --------------------------------------------------------------------------

    def _run(self) -> None:
        while not self._closing.is_set() or self._queue:
            batch = self._next_batch()
            if batch:
                self._deliver(batch)
            self._run_due_calls()
        self._disconnect()

    def _next_batch(self) -> list[PendingEvent]:
        """Wait for the next batch. It is empty if a repeated call is due first."""
        until = self._next_due()
        if not self._queue:
            self._wakeup.take(until - time.monotonic())
        if not self._queue:
            return []
        if len(self._queue) < MAX_BATCH_SIZE and not self._closing.is_set():
            # Waiting on the queue instead would wake this thread for each event.
            self._urgent.wait(min(LINGER, until - time.monotonic()))
        if len(self._queue) <= MAX_BATCH_SIZE:  # this batch takes all events
            self._urgent.clear()
        return [self._queue.popleft() for _ in range(min(len(self._queue), MAX_BATCH_SIZE))]

    def _next_due(self) -> float:
        self._repeated = [call for call in self._repeated if not call.cancelled]
        return min((call.due for call in self._repeated), default=time.monotonic() + IDLE_TIMEOUT)

    def _run_due_calls(self) -> None:
        now = time.monotonic()
        for call in self._repeated:
            if call.due <= now and not call.cancelled:
                call.due = now + call.secs
                try:
                    call.fun(*call.args)
                except Exception:
                    logger.exception("Events: %r failed", call.fun)

    def _deliver(self, batch: Sequence[PendingEvent]) -> None:
        backoff = FIRST_BACKOFF
        while not self._try_send(batch, backoff):
            if self._closing.is_set():
                logger.warning("Events: the last %d are lost", len(batch))
                return
            self._closing.wait(backoff)
            backoff = min(2 * backoff, MAX_BACKOFF)
        if self._lost:
            lost, self._lost = self._lost, 0
            logger.warning("Events: %d were lost while the broker was unavailable", lost)

    def _try_send(self, batch: Sequence[PendingEvent], backoff: float) -> bool:
        try:
            self._send(batch)
        except Exception as error:  # any error: a new connection may succeed
            self._disconnect()
            reason = " ".join(str(error).split()) or type(error).__name__
            logger.warning("Events: %s; buffering them and retrying in %.1f s", reason, backoff)
            return False
        return True
