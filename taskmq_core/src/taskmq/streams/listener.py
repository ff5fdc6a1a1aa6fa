"""Wake a worker when one of its streams has a new entry."""

from __future__ import annotations

import threading
from collections.abc import Sequence

from taskmq.base.threads.supervision import SupervisedThread
from taskmq.errors import TransportError
from taskmq.transport import Listener

from .reader import MIN_BACKOFF, Reader
from .reclaiming import SWEEP_INTERVAL

__all__ = ["StreamListener"]


class StreamListener:
    """The store's listener, which one thread for each subscription also wakes.

    The threads block in ``XREAD``, which delivers nothing to the group, so entries are taken only
    when the worker has room. They also wake the worker for each sweep.
    """

    def __init__(self, store: Listener, readers: Sequence[Reader]) -> None:
        self.clear, self.wait = store.clear, store.wait
        self.call_back, self.wake = store.call_back, store.wake
        self._store = store
        self._closed = threading.Event()
        self._lock = threading.Lock()  # a closed listener must not be woken
        for reader in readers:
            SupervisedThread(self._watch, "taskmq-stream", (reader,)).start()

    def _watch(self, reader: Reader) -> None:
        while True:
            is_drained = reader.drained.wait(SWEEP_INTERVAL) and not self._closed.is_set()
            try:
                if is_drained and reader.group.wait_for_entry(SWEEP_INTERVAL):
                    reader.drained.clear()
            except (TransportError, ValueError):  # ValueError: its connection was closed
                self._closed.wait(MIN_BACKOFF)  # the worker's next read reports the error
            with self._lock:
                if self._closed.is_set():
                    if not reader.held:
                        reader.group.server.link.close()
                    return
                self.wake()

    def close(self) -> None:
        with self._lock:
            self._closed.set()
        self._store.close()
