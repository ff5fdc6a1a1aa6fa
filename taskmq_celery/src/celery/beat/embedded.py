"""Run beat inside another program, as in ``celery worker -B``."""

from __future__ import annotations

import multiprocessing
import os
import time
from contextvars import copy_context
from functools import partial
from threading import Event, Thread
from typing import TYPE_CHECKING, Any

from celery import beat, platforms
from celery._bridge.supervision import supervised
from celery.utils.log import get_logger

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("EmbeddedService", "WorkerBeat")

logger = get_logger("celery.beat")

FIRST_PAUSE, MAX_PAUSE = 1.0, 30.0
"""Seconds before a failed scheduler is replaced."""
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
        self._variables = copy_context()

    def start(self) -> None:
        self._variables = copy_context()  # a forked beat inherits them
        super().start()

    def run(self) -> None:
        self.app.set_current()
        self._variables.run(self._serve)

    def _serve(self) -> None:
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
    """The beat of ``worker -B``. Its thread stands in for Celery's process.

    A scheduler that cannot start stops the worker. One that fails later, as in a database outage,
    is replaced by a new one.
    """

    def __init__(self, app: Celery, **kwargs: Any) -> None:
        super().__init__(app, **kwargs)
        self._new_service = partial(beat.Service, app, remote_control=False, **kwargs)
        self._stop_requested = Event()

    def run(self) -> None:
        with supervised("its embedded beat"):
            super().run()

    def _serve(self) -> None:
        has_ticked, pause = False, FIRST_PAUSE
        while not self._stop_requested.is_set():
            started_at = time.monotonic()
            try:
                self.service.start(embedded_process=True)
                if not self._stop_requested.is_set():
                    raise RuntimeError("the scheduler has ended by itself")
            except Exception as error:
                has_ticked = has_ticked or self.service._last_tick is not None
                if not has_ticked:
                    raise
                if time.monotonic() - started_at > MAX_PAUSE:
                    pause = FIRST_PAUSE
                logger.exception("beat: %r; starting it again in %g s", error, pause)
                self.service = self._new_service()
                self._stop_requested.wait(pause)
                pause = min(2 * pause, MAX_PAUSE)

    def stop(self) -> None:
        self._stop_requested.set()
        super().stop()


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
