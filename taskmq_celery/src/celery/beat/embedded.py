"""Run beat inside another program, as in ``celery worker -B``."""

from __future__ import annotations

import multiprocessing
import os
from threading import Thread
from typing import TYPE_CHECKING, Any

from celery import beat, platforms

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("EmbeddedService", "WorkerBeat")

START_TIMEOUT = 2.0
"""Seconds to wait for a beat that has not begun to tick. It has nothing to save, and may be a
standby that waits for a lock, as RedBeat's does in ``beat_init``."""
STOP_TIMEOUT = 10.0
"""Seconds to wait for the current tick to end and the schedule to be saved."""
_CONTEXT = multiprocessing.get_context("fork" if hasattr(os, "fork") else "spawn")


class _Threaded(Thread):
    """Runs beat in a thread."""

    def __init__(self, app: Celery, **kwargs: Any) -> None:
        super().__init__(name="Beat", daemon=True)
        self.app = app
        kwargs.setdefault("remote_control", False)
        self.service = beat.Service(app, **kwargs)

    def run(self) -> None:
        self.app.set_current()
        self.service.start()

    def stop(self) -> None:
        """Stop the service, and wait a limited time for it to save its schedule."""
        self.service.stop()
        if self.ident is None:
            return
        self.join(START_TIMEOUT)
        if self.service._last_tick is not None:
            self.join(STOP_TIMEOUT)
            if self.is_alive():
                beat.warning("beat: the scheduler did not stop in %g s", STOP_TIMEOUT)


class WorkerBeat(_Threaded):
    """The beat of ``worker -B``. Its thread stands in for Celery's process."""

    def run(self) -> None:
        self.app.set_current()
        self.service.start(embedded_process=True)


class _Process(_CONTEXT.Process):  # type: ignore[misc, name-defined]  # a dynamic base class
    """Runs beat in a child process."""

    def __init__(self, app: Celery, **kwargs: Any) -> None:
        super().__init__(name="Beat")
        self.app = app
        kwargs.setdefault("remote_control", False)
        self.service = beat.Service(app, **kwargs)

    def run(self) -> None:
        platforms.signals.reset("SIGTERM")
        self.app.set_default()
        self.app.set_current()
        self.service.start(embedded_process=True)

    def stop(self) -> None:
        """Stop the service and its process."""
        self.service.stop()
        self.terminate()
        self.join(STOP_TIMEOUT)
        if self.is_alive():
            self.kill()
            self.join(START_TIMEOUT)


def EmbeddedService(  # noqa: N802  # Celery's name
    app: Celery, max_interval: float | None = None, **kwargs: Any
) -> Any:
    """Create an unstarted beat that runs in a process, or in a thread with ``thread=True`` and
    on Windows.

    It has ``start()`` and ``stop()``. In a thread, it checks the schedule at least once a second.
    """
    if kwargs.pop("thread", False) or not hasattr(os, "fork"):
        return _Threaded(app, max_interval=1, **kwargs)
    return _Process(app, max_interval=max_interval, **kwargs)
