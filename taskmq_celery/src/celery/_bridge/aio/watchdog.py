"""Warn when a task blocks the event loop, and say where."""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
import traceback
from collections.abc import Iterator
from contextlib import contextmanager

from taskmq.base.threads.supervision import SupervisedThread
from taskmq.frontend.aio import call_soon

__all__ = ["warning_of_blocks"]

logger = logging.getLogger("celery.worker")

BLOCKED_AFTER = 2.0
FRAMES = 5
BLOCKED = (
    "The event loop has been blocked for %g s, which delays all async tasks and their time limits. "
    "Move blocking calls to asyncio.to_thread or to a plain def task. The loop is at:\n%s"
)


@contextmanager
def warning_of_blocks(loop: asyncio.AbstractEventLoop) -> Iterator[None]:
    """Enter it on the loop. Each place that blocks is reported once."""
    loop_thread, stop = threading.get_ident(), threading.Event()

    def watch() -> None:
        reported: set[str] = set()
        answered = threading.Event()
        answered.set()
        while not stop.wait(BLOCKED_AFTER):
            if answered.is_set():
                answered.clear()
                call_soon(loop, answered.set)
            elif (place := _place(loop_thread)) not in reported:
                reported.add(place)
                logger.warning(BLOCKED, BLOCKED_AFTER, place)

    SupervisedThread(watch, "celery-loop-watchdog").start()
    try:
        yield
    finally:
        stop.set()


def _place(thread: int) -> str:
    return "".join(traceback.format_stack(sys._current_frames().get(thread), FRAMES)).rstrip()
