"""Wake the worker loop when the store signals new work."""

from __future__ import annotations

import logging
import queue
import threading
from collections.abc import Callable, Sequence

from taskmq.transport import Listener, Reserver, WorkerQueues

from .backoff import Backoff

__all__ = ["WakeupWatcher"]

logger = logging.getLogger("taskmq.worker")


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
        self._thread = threading.Thread(target=self._run, name="taskmq-wakeups", daemon=True)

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
