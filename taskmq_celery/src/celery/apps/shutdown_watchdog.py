"""End a stopping worker whose call to the broker does not return.

This needs an unresponsive server and a ``socket_timeout`` longer than a shutdown may take.
"""

from __future__ import annotations

import _thread
import atexit
import threading
import time
from collections.abc import Callable

from celery._bridge.worker import EngineWorker
from celery.utils.log import get_logger

__all__ = ("watch_shutdown",)

logger = get_logger("celery.worker")

BLOCKED_LIMIT = 20.0
"""The longest that one broker call may block after the last task has ended, in seconds."""
CLEANUP_TIMEOUT = 2.0
INTERVAL = 0.5
START_TIMEOUT = 10.0


def watch_shutdown(engine: EngineWorker, end_process: Callable[[], object]) -> None:
    """Start the watchdog thread. Safe in a signal handler, unlike `threading.Thread.start`."""
    starting = _thread.allocate_lock()
    starting.acquire()

    def run() -> None:
        starting.release()
        _watch(engine, end_process)

    _thread.start_new_thread(run, ())
    # Python can crash if it exits before a new thread has started (gh-108987).
    atexit.register(starting.acquire, timeout=START_TIMEOUT)


def _watch(engine: EngineWorker, end_process: Callable[[], object]) -> None:
    idle_since = time.monotonic()
    while min(time.monotonic() - idle_since, engine.blocked_for()) < BLOCKED_LIMIT:
        time.sleep(INTERVAL)
        if engine.has_stopped:
            return
        if engine.is_running_tasks:
            idle_since = time.monotonic()
    logger.warning("The broker has not answered for %g s: exiting", BLOCKED_LIMIT)
    cleanup = threading.Thread(target=engine.hand_over, daemon=True)
    cleanup.start()
    cleanup.join(CLEANUP_TIMEOUT)
    end_process()
