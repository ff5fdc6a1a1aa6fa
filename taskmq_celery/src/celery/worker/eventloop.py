"""The event loop ``worker.hub``, for an application's own file descriptors and timers."""

from __future__ import annotations

import threading

from kombu.asynchronous import Hub

from celery.utils.log import get_logger
from celery.utils.shutdown_requests import shutdown_on_exit

__all__ = ("EventLoop",)

logger = get_logger("celery.worker.components")

STOP_TIMEOUT = 2.0
"""Seconds that shutdown waits for a running callback. An idle loop wakes every second."""


class EventLoop(Hub):
    """Kombu's hub, run in a separate thread. An exception from a callback is logged, and the loop
    continues."""

    def __init__(self) -> None:
        super().__init__()  # type: ignore[no-untyped-call]  # kombu is untyped
        self._thread = threading.Thread(target=self._run, name="celery-hub", daemon=True)
        self._ended = False

    def start(self) -> None:
        self._thread.start()

    def end(self) -> None:
        """Stop the loop, and wait up to `STOP_TIMEOUT` for its thread."""
        self._ended = True
        self.stop()  # type: ignore[no-untyped-call]  # kombu is untyped
        self._thread.join(STOP_TIMEOUT)

    def _run(self) -> None:
        while not self._ended:
            try:
                with shutdown_on_exit():
                    self.run_forever()  # type: ignore[no-untyped-call]  # kombu is untyped
            except Exception:
                logger.exception("A callback of the event loop failed")
        self.close()  # type: ignore[no-untyped-call]  # kombu is untyped
