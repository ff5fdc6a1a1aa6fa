"""The scheduler that runs inside a worker."""

from __future__ import annotations

import logging

from taskmq.app import App
from taskmq.hooks import WorkerHook, call_hooks, hooks_of

from .runner import Scheduler

__all__ = ["CLEANUP_TIMEOUT", "EmbeddedScheduler", "announce"]

logger = logging.getLogger("taskmq.scheduler")

CLEANUP_TIMEOUT = 2.0
"""Seconds for a scheduler to release leadership at exit. Otherwise its lease soon expires."""


def announce(app: App) -> None:
    """Tell the app's hooks that a scheduler is about to start."""
    call_hooks(hooks_of(app), lambda hook: hook.on_scheduler_start(app))


class EmbeddedScheduler(WorkerHook):
    """Runs a scheduler in a thread for the lifetime of a worker. Call `stop` when the worker begins
    to stop, to release leadership early."""

    def __init__(self, app: App, program: str = "", celery_beat_file: str | None = None) -> None:
        self._scheduler = Scheduler(app, program=program, celery_beat_file=celery_beat_file)

    def on_ready(self, worker: object) -> None:
        announce(self._scheduler.app)
        # Start only now: a forking pool must fork while the process has a single thread.
        self._scheduler.start()

    def on_stop(self, worker: object, report: object) -> None:
        self.close()

    def stop(self) -> None:
        """Ask the scheduler to stop. Safe from any thread or signal handler."""
        self._scheduler.stop()

    def close(self) -> None:
        """Stop the scheduler and wait for it. Call this before closing the store."""
        self._scheduler.stop()
        if not self._scheduler.join(CLEANUP_TIMEOUT):
            logger.warning("the scheduler is blocked in a store call; its lease will expire")
