"""Let an application's threads send their last data before a child exits."""

from __future__ import annotations

import threading
import time
from contextlib import suppress

__all__ = ["wait_for_threads"]

GRACE_PERIOD = 1.0
OWN_THREADS = ("taskmq-", "celery-")


def wait_for_threads() -> None:
    """Give the application's threads `GRACE_PERIOD` seconds. Many clients send from a thread."""
    deadline = time.monotonic() + GRACE_PERIOD
    for thread in threading.enumerate():
        if thread is threading.current_thread() or thread.name.startswith(OWN_THREADS):
            continue
        # A thread that is starting, or that Python did not start, cannot be joined.
        with suppress(RuntimeError, AssertionError):
            thread.join(max(0.0, deadline - time.monotonic()))
