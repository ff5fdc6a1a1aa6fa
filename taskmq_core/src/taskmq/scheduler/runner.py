"""The scheduler loop: acquire leadership, watch for changes and enqueue due runs."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from taskmq.app import App
from taskmq.base.durations import Duration
from taskmq.base.threads.bounded_waits import wait_interruptibly
from taskmq.base.threads.supervision import SupervisedThread, report_failure
from taskmq.base.units import to_seconds
from taskmq.errors import ConfigError, SchemaMismatch, StoreCorrupt, TransportError, UnknownSchedule
from taskmq.schedule import Schedule
from taskmq.transport import Listener

from .leader import RENEW, Leadership
from .manage import Schedules
from .publish import publish, restore
from .sources import SourcePoller
from .storage import SCHEDULES, ScheduleRecord, ScheduleStore
from .tick import Tick

if TYPE_CHECKING:
    from .sources import SourcePoller

__all__ = ["Scheduler"]

logger = logging.getLogger("taskmq.scheduler")

FATAL_ERRORS = (StoreCorrupt, SchemaMismatch)
"""Retrying does not fix these, so they stop the scheduler."""
RETRY_DELAY = 2.0
"""Seconds before retrying an unavailable store."""
MIN_POLL_GAP, MAX_POLL_GAP = 0.25, 0.75
"""Bounds in seconds on the gap between reloads, because a listener may wake often."""
POLL_TIME_SHARE = 0.02
"""The fraction of time that reloads may take, within those bounds."""
IDLE_POLL_INTERVAL = 300.0
"""Seconds between polls of a store without schedules."""


class Scheduler:
    """Enqueues the due runs of a store's schedules while it is the leader.

    Any number can run at once. `run` blocks until `stop`, which is safe from any thread or signal
    handler; `start` runs it in a thread; `step` does one iteration. While the store has no
    schedules, it only waits for one.

    At startup it stores the app's schedules (`App.schedule`), leader or not, so the last process to
    start wins. Schedules that ``program`` used to define and no longer does are deleted; with an
    empty ``program`` none are. ``others`` are further schedules, by the program that defines them.
    With ``poll``, schedules are also reloaded at that interval. `run` and `run_once`
    also poll the app's ``schedule_sources``. ``celery_beat_file`` overrides that setting.
    """

    def __init__(
        self,
        app: App,
        *,
        program: str = "",
        others: Mapping[str, Sequence[Schedule]] | None = None,
        poll: Duration | None = None,
        celery_beat_file: str | None = None,
    ) -> None:
        self.app = app
        self.program = program
        self._others = others or {}
        self._poll = to_seconds("poll", poll)
        self._beat_file = celery_beat_file or app.config.celery_beat_file
        self._reloaded_at = 0.0
        self._lead = Leadership(app.transport, app._runtime.clock)
        self._schedules = ScheduleStore(app.transport)
        self._tick = Tick(app)
        self._listener: Listener | None = None
        self._thread: threading.Thread | None = None
        self._stopping = False
        self._published: int | None = None
        self._records: list[ScheduleRecord] = []
        self._lacks_key = False
        self._stale = True
        self._next: float | None = None
        self._ticked_at = 0.0
        self._reload_seconds = 0.0
        self._failing = False

    @property
    def leads(self) -> bool:
        """Whether this scheduler is the leader."""
        return self._lead.is_trusted

    @property
    def schedules(self) -> int:
        """The number of schedules at the last reload."""
        return len(self._records)

    def start(self) -> None:
        """Run in a new thread. A stopped scheduler can be started again."""
        self._stopping = False
        self._thread = SupervisedThread(self._run_in_thread, "taskmq-scheduler")
        self._thread.start()

    def stop(self) -> None:
        """Ask the scheduler to stop and release leadership. Does not wait."""
        self._stopping = True
        listener = self._listener
        if listener is not None:
            listener.wake()

    def join(self, timeout: Duration | None = None) -> bool:
        """Wait for the thread that `start` began; whether it has ended."""
        if self._thread is not None:
            self._thread.join(to_seconds("timeout", timeout))
        return self._thread is None or not self._thread.is_alive()

    def run(self) -> None:
        """Run until `stop`. Raises `StoreCorrupt` and `SchemaMismatch`; other store errors are
        retried."""
        pollers = self._pollers()
        for poller in pollers:
            poller.start()
        try:
            while not self._stopping:
                if self._listener is not None:
                    self._listener.clear()
                wait = self.step()
                self._wait(min(wait, self._poll or wait))
        finally:
            self._lead.release()
            for poller in pollers:
                poller.stop()
            listener, self._listener = self._listener, None
            if listener is not None:
                listener.close()

    def run_once(self) -> bool:
        """Enqueue the due runs, unless another scheduler is the leader. Return whether this one was
        the leader. Raises `TransportError`."""
        try:
            self._step()
            for poller in self._pollers():
                poller.run_once()
            if self._records and not self._lead.is_trusted:
                logger.info("another scheduler is the leader: nothing to do")
            return self._lead.is_trusted
        finally:
            self._lead.release()

    def enqueue_due(self) -> float | None:
        """`run_once` without the app's ``schedule_sources``, for a caller that moves the clock.
        Return the time of the next run, if there is one and this scheduler was the leader."""
        self._stale = True
        try:
            self._step()
            return self._next if self._lead.is_trusted and self._next != float("inf") else None
        finally:
            self._lead.release()

    def _pollers(self) -> list[SourcePoller]:
        self.app.load()
        if not self.app._runtime.schedule_sources:
            return []
        return [SourcePoller(self.app, source) for source in self.app._runtime.schedule_sources]

    def _wait(self, seconds: float) -> None:
        if self._stopping:
            return
        try:
            listener = self._listen()
        except TransportError as error:
            self._log_failure(error)
            time.sleep(min(seconds, MIN_POLL_GAP))
            return
        if wait_interruptibly(listener.wait, seconds) and not self._stopping:
            self._stale = True  # a schedule may have changed
            time.sleep(
                min(
                    seconds,
                    max(MIN_POLL_GAP, min(MAX_POLL_GAP, self._reload_seconds / POLL_TIME_SHARE)),
                )
            )

    def _run_in_thread(self) -> None:
        while not self._stopping:
            try:
                self.run()
            except FATAL_ERRORS as error:
                if not report_failure("its scheduler", error):
                    logger.error("the scheduler is stopping: %s", error)
                return
            except Exception:  # an embedded scheduler must keep running with its worker
                logger.exception("the scheduler failed and is restarting")
                self._stale = True
                time.sleep(RETRY_DELAY)

    def step(self) -> float:
        """Enqueue due runs. Return the seconds until the next step is needed."""
        try:
            wait = self._step()
        except FATAL_ERRORS:
            raise
        except TransportError as error:
            self._log_failure(error)
            self._stale = True
            return RETRY_DELAY
        if self._failing:
            logger.info("the store is available again: scheduling resumed")
        self._failing = False
        return wait

    def _step(self) -> float:
        self._publish()
        led = self._lead.is_trusted
        if self._poll and self.app._runtime.clock.monotonic() - self._reloaded_at >= self._poll:
            self._stale = True
        if self._stale and (led or not self._records):
            self._reload()
        if not self._records:
            self._lead.release()
            return IDLE_POLL_INTERVAL
        if not self._lead.hold():
            return RENEW
        if not led:
            self._reload()
        now = self.app._runtime.clock.now()
        if not led or now < self._ticked_at:  # another leader has run, or the clock was set back
            self._next = None
            self._tick.reset()
        if self._next is None or self._next <= now:
            if not self._lead.is_trusted:
                return 0.0  # the lease may have expired meanwhile
            self._ticked_at = now
            self._next = self._tick.take(self._records, now) or float("inf")
            if self._lacks_key:
                self._lead.release()  # for a scheduler that has the key
                return 2 * RENEW
        return min(RENEW, max(0.0, self._next - self.app._runtime.clock.now()))

    def _publish(self) -> None:
        if self._published != len(self.app.schedules):
            self.app.load()
            publish(self.app, self._schedules, self.program)
            for program, schedules in self._others.items():
                publish(self.app, self._schedules, program, schedules)
            self._inherit_runs()
            self._published = len(self.app.schedules)
            self._stale = True
        elif self._failing:
            restore(self.app, self._schedules, self.program)
            for program, schedules in self._others.items():
                restore(self.app, self._schedules, program, schedules)

    def _inherit_runs(self) -> None:
        """Continue where Celery's beat has stopped."""
        if self.app._runtime.foreign is None or not self.app.schedules:
            return
        for name, at in self.app._runtime.foreign.last_runs(self._beat_file).items():
            with suppress(ConfigError, UnknownSchedule):  # another process has changed it
                Schedules(self.app).inherit_run(name, at)

    def _listen(self) -> Listener:
        if self._listener is None:
            self._listener = self.app.transport.listen(kinds=[SCHEDULES])
            self._listener.wake()  # catch changes made before listening
        return self._listener

    def _reload(self) -> None:
        self._stale = False
        self._reloaded_at = self.app._runtime.clock.monotonic()
        began = time.monotonic()
        records = self._schedules.changed(self._records)
        self._reload_seconds = time.monotonic() - began
        if records is None:
            return
        self._next = None
        for record in records:
            if record.broken and record not in self._records:
                logger.error("schedule %r is ignored: %s", record.name, record.broken)
        self._records = records
        self._lacks_key = any(record.is_encrypted for record in records)

    def _log_failure(self, error: TransportError) -> None:
        if not self._failing:
            logger.warning("cannot read the schedules, retrying: %s", error)
        self._failing = True
