"""Poll a `ScheduleSource` in a thread of its own, in one elected process."""

from __future__ import annotations

import logging
import threading

from taskmq.app import App
from taskmq.base.threads.supervision import SupervisedThread
from taskmq.schedule.source import ScheduleSource

from .leader import RENEW, Leadership

__all__ = ["SourcePoller"]

logger = logging.getLogger("taskmq.scheduler")

RETRY_DELAY = 2.0
"""Seconds before polling a source that failed."""
STOP_TIMEOUT = 1.0
"""Seconds to wait for a poll at shutdown. After that, the lease is left to expire."""


class SourcePoller:
    """Each source has its own thread and lease: a source that hangs delays no other schedule, and
    a scheduler that lacks the source cannot become its leader."""

    def __init__(self, app: App, source: ScheduleSource) -> None:
        self._app = app
        self._source = source
        self._lead = Leadership(app.transport, app._runtime.clock, f"scheduler:{source.name}")
        self._stopping = threading.Event()
        self._thread = SupervisedThread(self._run, f"taskmq-source-{source.name}")
        self._poll_at = 0.0
        self._failing = False

    def start(self) -> None:
        """Poll until `stop`."""
        self._thread.start()

    def stop(self) -> None:
        """Stop polling and release the lease."""
        self._stopping.set()
        self._thread.join(STOP_TIMEOUT)

    def run_once(self) -> None:
        """Poll once, unless another process is the leader. Raises what the source raises."""
        try:
            self._poll()
        finally:
            self._close()

    def _run(self) -> None:
        try:
            while not self._stopping.wait(self._step()):
                pass
        finally:
            self._close()

    def _step(self) -> float:
        try:
            wait = self._poll()
        except Exception as error:  # a source may use any database driver
            if not self._failing:
                logger.error("%s: unavailable, retrying: %r", self._source.name, error)
            self._failing = True
            return RETRY_DELAY
        if self._failing:
            logger.info("%s: available again", self._source.name)
        self._failing = False
        return wait

    def _poll(self) -> float:
        clock = self._app._runtime.clock
        if not self._lead.hold():
            return RENEW
        if clock.monotonic() >= self._poll_at:
            wait = self._source.poll(clock.now())
            self._poll_at = clock.monotonic() + wait
        return min(RENEW, max(0.0, self._poll_at - clock.monotonic()))

    def _close(self) -> None:
        self._lead.release()
        self._source.close()
