"""Run the worker's periodic callbacks in one background thread."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable

from taskmq.base.threads.supervision import SupervisedThread, check_watched

__all__ = ["PeriodicRunner"]

logger = logging.getLogger("taskmq.worker")

WATCH_INTERVAL = 0.5


class PeriodicRunner:
    """Calls functions at real-time intervals until stopped. An exception is logged, and the
    function is called again at its next time. It also polls the worker's watched parts.
    """

    def __init__(self) -> None:
        self._stop = threading.Event()
        self._thread = SupervisedThread(self._run, "taskmq-ticker", can_drain=False)
        self._callbacks: list[tuple[float, Callable[[], object]]] = [
            (WATCH_INTERVAL, check_watched)
        ]

    def every(self, interval: float, callback: Callable[[], object]) -> None:
        """Schedule ``callback`` every ``interval`` seconds, first after one interval. Call this
        before `start`.
        """
        self._callbacks.append((interval, callback))

    def start(self) -> None:
        self._thread.start()

    def stop(self, timeout: float | None = None) -> None:
        """Stop the thread, waiting up to ``timeout`` seconds for a running callback."""
        self._stop.set()
        if self._thread.ident is not None:
            self._thread.join(timeout)

    def _run(self) -> None:
        due = [time.monotonic() + interval for interval, _ in self._callbacks]
        while not self._stop.wait(max(0.0, min(due) - time.monotonic())):
            for number, (interval, callback) in enumerate(self._callbacks):
                if time.monotonic() >= due[number] and not self._stop.is_set():
                    _call_logging_errors(callback)
                    due[number] = time.monotonic() + interval


def _call_logging_errors(callback: Callable[[], object]) -> None:
    try:
        callback()
    except Exception:
        logger.exception("%s failed", getattr(callback, "__qualname__", callback))
