"""Pass outcomes, wake-ups and stop requests from other threads to the worker loop.

The loop is woken for a batch of outcomes rather than for each one. It sets the batch size, and the
slot whose outcome completes the batch wakes it. That costs an append and a comparison per job; a
blocking queue would switch threads for every job.
"""

from __future__ import annotations

import logging
import queue
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

from taskmq.base.threads.bounded_waits import Wakeup
from taskmq.base.threads.supervision import PartFailed, SupervisedThread
from taskmq.execution.executor import Outcome
from taskmq.records import Dropped
from taskmq.transport import Delivery, Listener, Release, Reserver, Settlement, WorkerQueues

from .leases.withdrawal import Recall
from .store.backoff import Backoff

__all__ = ["Inbox", "WakeupWatcher"]

T = TypeVar("T")

NEVER = sys.maxsize
logger = logging.getLogger("taskmq.worker")


class Inbox:
    """Written by any thread, read by the loop's thread.

    Flags are set before the wake-up and stay set, so the waiting thread always sees them.
    """

    def __init__(self) -> None:
        self.stop = False
        """Whether a graceful shutdown was requested."""
        self.stop_within: float | None = None
        """Seconds that running jobs have left; ``None`` means the configured timeout."""
        self.stop_now = False
        """Whether a shutdown that does not wait for running jobs was requested."""
        self.failure: Exception | None = None
        """The error that has stopped the worker; see `fail`."""
        self._outcomes: deque[Outcome] = deque()
        self._recalled: deque[tuple[Delivery, Recall]] = deque()
        self._withdrawn: deque[Release] = deque()
        self._released: deque[Release] = deque()
        self._dropped: deque[Dropped] = deque()
        self._settled: deque[Settlement] = deque()
        self._started: deque[Delivery] = deque()
        self.watchers: deque[threading.Event] = deque()
        """Set by the loop after its next look at the store; see `wait_for_round`."""
        self.has_updates = False
        """Whether `take_withdrawn`, `take_released` or `take_dropped` has items. The reader
        clears it before it takes them.
        """
        self._changed = False
        self._wakeup = Wakeup()
        self._batch_size = NEVER  # `NEVER` while the loop is not waiting

    # -- any thread --------------------------------------------------------------------------

    def put(self, outcome: Outcome) -> None:
        """Add an outcome, and wake the loop if that completes the batch."""
        self._outcomes.append(outcome)
        if len(self._outcomes) >= self._batch_size:
            self._batch_size = NEVER  # later outcomes need not wake the loop again
            self.wake()

    def wake(self) -> None:
        """End the current or next wait. Safe from any thread and from a signal handler."""
        self._wakeup.set()

    def fail(self, error: Exception) -> None:
        """Request a shutdown, after which the worker raises the first such ``error``. Running
        jobs finish first, unless they depend on a part that has died."""
        self.failure, self.stop = self.failure or error, True
        if isinstance(error, PartFailed) and not error.can_drain:
            self.stop_now = True
        self.wake()

    def signal_change(self) -> None:
        """Record that the store may have new work."""
        self._changed = True
        self.wake()

    def wait_for_round(self, timeout: float) -> None:
        """Have the loop look at the store, and wait until it has, for at most ``timeout``."""
        self.watchers.append(has_looked := threading.Event())
        self.signal_change()
        has_looked.wait(timeout)

    def recall(self, deliveries: Iterable[tuple[Delivery, Recall]]) -> None:
        """Report deliveries that must not start, each with its reason."""
        self._recalled.extend(deliveries)
        self.wake()

    def withdraw(self, releases: Iterable[Release]) -> None:
        """Report deliveries removed from the pool but not yet released in the store."""
        self._withdrawn.extend(releases)
        self._signal_updates()

    def report_released(self, releases: Iterable[Release]) -> None:
        """Report deliveries removed from the pool and already released in the store."""
        self._released.extend(releases)
        self._signal_updates()

    def drop(self, dropped: Iterable[Dropped]) -> None:
        """Report jobs that ended in the store, so the loop can announce them."""
        self._dropped.extend(dropped)
        self._signal_updates()

    def settle(self, settlements: Iterable[Settlement]) -> None:
        """Queue a hook's settlements for deliveries that it took."""
        self._settled.extend(settlements)
        self.wake()

    def start(self, deliveries: Iterable[Delivery]) -> None:
        """Queue deliveries that a hook took and now submits to the pool."""
        self._started.extend(deliveries)
        self.wake()

    def _signal_updates(self) -> None:
        self.has_updates = True
        self.wake()

    # -- the loop ----------------------------------------------------------------------------

    def wait(self, timeout: float | None, batch_size: int = 1) -> bool:
        """Block until ``batch_size`` outcomes arrive or `wake` is called. False on timeout."""
        # Set the batch size before counting. An outcome that arrives in between may wake the loop
        # needlessly, but an outcome that is not counted here always wakes it.
        self._batch_size = batch_size
        if len(self._outcomes) >= batch_size:
            self._batch_size = NEVER
            return True
        try:
            return self._wakeup.take(timeout)
        finally:
            self._batch_size = NEVER

    def take(self) -> list[Outcome]:
        """Remove and return all outcomes, in order of arrival."""
        return _drain(self._outcomes) if self._outcomes else []

    def take_recalled(self) -> list[tuple[Delivery, Recall]]:
        """Remove and return the recalled deliveries, with their reasons."""
        return _drain(self._recalled) if self._recalled else []

    def take_withdrawn(self) -> list[Release]:
        """Remove and return the releases that still have to be sent to the store."""
        return _drain(self._withdrawn)

    def take_released(self) -> list[Release]:
        """Remove and return the releases that another thread has already sent."""
        return _drain(self._released)

    def take_dropped(self) -> list[Dropped]:
        """Remove and return the jobs that another thread reported as dropped."""
        return _drain(self._dropped)

    def take_settled(self) -> list[Settlement]:
        """Remove and return the settlements that hooks have queued."""
        return _drain(self._settled)

    def take_started(self) -> list[Delivery]:
        """Remove and return the deliveries that hooks have submitted to run."""
        return _drain(self._started)

    def take_change(self) -> bool:
        """Whether a change in the store was signalled since the last call."""
        changed, self._changed = self._changed, False
        return changed

    def __len__(self) -> int:
        """The number of outcomes not yet taken."""
        return len(self._outcomes)


def _drain(items: deque[T]) -> list[T]:
    """Remove and return the current items. Safe with concurrent appends and a single reader."""
    take = items.popleft
    return [take() for _ in range(len(items))]


class WakeupWatcher:
    """Calls ``on_change`` once after each `watch`, when the store may have new work, or
    after ``poll`` seconds.

    A `Listener` must be used in the order clear, poll the store, wait, by one thread at a time. The
    loop does the polling. If the listener supports callbacks, the store's own thread wakes the
    loop, because each extra thread switch would cost a single job as much as running it. Otherwise
    this class's thread waits, and owns the listener from `watch` until the wait ends. During that
    time the loop polls without clearing, which at worst causes one needless poll.
    """

    def __init__(
        self,
        transport: Reserver,
        queues: Sequence[str],
        on_change: Callable[[], None],
        poll: float | None = None,
    ) -> None:
        self._transport = transport
        self._queues: Sequence[str] = queues
        self._listened: Sequence[str] = queues
        self._listener_lock = threading.Lock()  # held while the listener is woken or replaced
        self._on_change = on_change
        self._poll = poll
        self._listener: Listener | None = None
        self._requests: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._stop = threading.Event()
        self._backoff = Backoff()
        self._waiting = False
        self._thread = SupervisedThread(self._run, "taskmq-wakeups")

    def start(self) -> None:
        """Raises `TransportError`."""
        self._listener = self._transport.listen(WorkerQueues(self._queues))
        self._thread.start()

    def consume(self, queues: Sequence[str]) -> None:
        """Replace the queues to listen to. Thread-safe."""
        with self._listener_lock:
            self._queues = queues
        self.interrupt()

    def interrupt(self) -> None:
        """End the current wait, so that the store signals another worker instead. Thread-safe."""
        with self._listener_lock:
            if self._listener is not None:
                self._listener.wake()

    def prepare(self) -> None:
        """Clear the listener. Call it before the loop polls the store."""
        if not self._waiting and self._listener is not None:
            self._listener.clear()

    def watch(self) -> None:
        """Wait for a change since the last `prepare`. Does nothing if already waiting."""
        if self._waiting:
            return
        self._waiting = True
        listener = self._listener
        calls_back = (
            listener is not None
            and self._poll is None
            and self._listened is self._queues
            and listener.call_back(self._notify)
        )
        if not calls_back:
            self._requests.put(None)

    def stop(self, timeout: float = 5.0) -> None:
        """Stop the thread, waiting up to ``timeout`` seconds for it, and close the listener."""
        with self._listener_lock:
            if self._listener is None:
                return
            self._stop.set()
            self._listener.wake()
        self._requests.put(None)
        self._thread.join(timeout)
        self._listener.close()
        self._listener = None

    def _run(self) -> None:
        while True:
            self._requests.get()
            if self._stop.is_set():
                return
            if self._listened is self._queues:
                self._wait(self._listener)
            if self._listened is not self._queues:
                # Then poll immediately: no listener covered the new queues.
                self._replace_listener()
            if self._stop.is_set():
                return
            self._notify()

    def _notify(self) -> None:
        self._waiting = False
        self._on_change()

    def _replace_listener(self) -> None:
        queues = self._queues
        try:
            listener = self._transport.listen(WorkerQueues(queues))
        except Exception as error:  # the loop's next poll reports the error, then this is retried
            logger.debug("cannot listen to other queues yet: %s", error)
            self._stop.wait(self._backoff.next())
            return
        with self._listener_lock:
            before, self._listener = self._listener, listener
            self._listened = queues
        if before is not None:
            before.close()

    def _wait(self, listener: Listener | None) -> None:
        try:
            if listener is not None:
                listener.wait(self._poll)
            self._backoff.reset()
        except Exception as error:
            # Poll after a delay instead of waiting for a signal. The poll reports the error.
            if not self._backoff.failures:
                logger.warning("cannot listen for store notifications, polling instead: %s", error)
            self._stop.wait(self._backoff.next())
