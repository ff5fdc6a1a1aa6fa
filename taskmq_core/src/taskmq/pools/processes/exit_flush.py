"""Let monitoring agents send their last data before a child exits, which skips ``atexit``."""

from __future__ import annotations

import logging
import os
import sys
import threading
import time
from contextlib import suppress

__all__ = ["flush_agents", "wait_for_threads"]

logger = logging.getLogger("taskmq.pools")

GRACE_PERIOD = 1.0
OWN_THREADS = ("taskmq-", "celery-")


def flush_agents() -> None:
    """Flush the agents that the application has imported. An error is logged."""
    for name in ("sentry_sdk", "ddtrace"):
        if (agent := sys.modules.get(name)) is None:
            continue
        try:
            (agent.tracer if name == "ddtrace" else agent).flush()
        except Exception:
            logger.exception("child %d could not flush %s", os.getpid(), name)


def wait_for_threads() -> None:
    """Give the application's threads `GRACE_PERIOD` seconds. Many clients send from a thread."""
    deadline = time.monotonic() + GRACE_PERIOD
    for thread in threading.enumerate():
        if thread is threading.current_thread() or thread.name.startswith(OWN_THREADS):
            continue
        # A thread that is starting, or that Python did not start, cannot be joined.
        with suppress(RuntimeError, AssertionError):
            thread.join(max(0.0, deadline - time.monotonic()))
