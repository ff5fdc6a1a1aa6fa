"""One sampler reads queue depths and worker counters for all viewers, and keeps their history."""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass

from taskmq.admin.fleet import Fleet
from taskmq.admin.history.figures import Figures
from taskmq.admin.history.report import daily_totals
from taskmq.admin.worker_states import details_of, is_gone
from taskmq.app import App
from taskmq.errors import SchemaMismatch, TaskmqError, TransportError
from taskmq.records import QueueStats, WorkerRecord
from taskmq.transport import Transport, keeps_jobs

from .monitor import Monitor, Registry
from .recent_outcomes import RecentOutcomes

__all__ = ["Point", "Sampler", "Snapshot"]

logger = logging.getLogger("taskmq.web")

MIN_INTERVAL = 2.0
MAX_INTERVAL = 60.0
REST_FACTOR = 100
"""The sampler rests this many times as long as a sample took, so it uses about 1 % of the time."""
HISTORY = 3600.0
"""Seconds of history. Sampling also stops this long after the last request."""
MAX_INLINE_SAMPLE_TIME = 0.05
"""Seconds. After an action, a request waits for new depths only if they are this quick to read."""


@dataclass(frozen=True)
class Snapshot:
    at: float
    queues: Sequence[QueueStats]
    workers: Sequence[WorkerRecord]
    has_depths: bool = True
    """False if the broker has never been reached."""


@dataclass(frozen=True)
class Point:
    """One sample of the charts. ``None`` means unknown."""

    at: float
    throughput: float | None
    """Deliveries finished per second, between each live worker's last two heartbeats."""
    failures: float | None
    """Jobs per minute that failed for good, over about the last 20 seconds."""
    depth: int
    wait: float | None
    """Seconds for which the oldest ready job has waited."""


class Sampler:
    """Samples in a thread, so that the cost of counting jobs is never part of a page."""

    def __init__(self, app: App, monitor: Monitor | None = None) -> None:
        """It starts and stops the ``monitor``, and adds its workers to the store's."""
        self.monitor = monitor
        self.broker_error = ""
        """Why the latest sample of a broker without a job store failed."""
        self._app = app
        self._sampling = threading.RLock()
        self._starting = threading.Lock()
        self._stopped, self._woken = threading.Event(), threading.Event()
        self._thread: threading.Thread | None = None
        self._snapshot: Snapshot | None = None
        self._points: deque[Point] = deque(maxlen=int(HISTORY / MIN_INTERVAL))
        self._rates: dict[str, float] = {}
        self._counters: dict[str, WorkerRecord] = {}
        self._outcomes = RecentOutcomes()
        self._cost = 0.0
        self._requested_at = 0.0
        self._close_count = 0  # the app's, at the last request
        self._is_outdated = False
        self._store = app.transport  # of the last sample: `app.transport` reopens a closed app
        if monitor is not None and keeps_jobs(self._store):
            monitor.state.registry = Registry(lambda: self._store.workers())

    def snapshot(self) -> Snapshot:
        """The latest sample. Raises `TransportError` if it has to take one from a job store and
        cannot. Without a store, pages show `broker_error` and what the events have reported."""
        self.start()
        try:
            if not self.broker_error:
                return self._fresh_snapshot()
        except TransportError:
            if not self.broker_error:
                raise
        return self._snapshot or Snapshot(self._app._runtime.clock.now(), (), (), has_depths=False)

    def _fresh_snapshot(self) -> Snapshot:
        known = self._snapshot
        if known is None or self._app._runtime.clock.now() - known.at > 2 * MAX_INTERVAL:
            with self._sampling:
                newer = self._snapshot
                return self.sample() if newer is None or newer is known else newer
        return self.sample() if self._is_outdated and self._cost < MAX_INLINE_SAMPLE_TIME else known

    def workers(self, stored: Sequence[WorkerRecord]) -> list[WorkerRecord]:
        """The registered workers among ``stored``, and those that events report now."""
        registered = [each for each in stored if details_of(each).registered]
        return registered if self.monitor is None else self.monitor.workers(registered)

    def fleet(self, snapshot: Snapshot) -> Fleet:
        return Fleet(
            self.workers(snapshot.workers),
            snapshot.at,
            has_store=keeps_jobs(self._store),
            is_complete=self._knows_workers(),
        )

    def points(self, since: float) -> list[Point]:
        return [point for point in self._points.copy() if point.at >= since]

    def add_history(self, points: Sequence[Point]) -> None:
        """Begin the charts with earlier points, oldest first. Call it before the first sample."""
        self._points.extend(points)

    def invalidate(self) -> None:
        """Note that an action has changed the depths."""
        self._is_outdated = True
        if self._cost >= MAX_INLINE_SAMPLE_TIME:  # no request will count them
            self._woken.set()

    def sample(self) -> Snapshot:
        """Read the store now."""
        with self._sampling:
            store, started = self._app.transport, time.monotonic()
            self._store, self._is_outdated = store, False
            clock = self._app._runtime.clock
            try:
                queues, workers = store.stats(), store.workers()
                days = _stored_totals(store, clock.now())
            except TransportError as error:
                self.broker_error = "" if keeps_jobs(store) else str(error)
                raise
            self.broker_error, self._cost = "", time.monotonic() - started
            snapshot = Snapshot(clock.now(), queues, self.workers(workers))
            self._points.append(self._point(snapshot, days, keeps_jobs(store)))
            self._snapshot = snapshot
            return snapshot

    def start(self) -> None:
        """Keep sampling for `HISTORY` seconds from now, or until the app is closed."""
        if self.monitor is not None:
            self.monitor.start()
        with self._starting:
            self._requested_at = time.monotonic()
            self._close_count = self._app._runtime.close_count
            if self._thread is None or not self._thread.is_alive():
                self._stopped.clear()
                self._thread = threading.Thread(target=self._run, name="taskmq-web", daemon=True)
                self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        self._woken.set()
        if self.monitor is not None:
            self.monitor.stop()
        if self._thread is not None:
            self._thread.join(timeout=5)

    def _run(self) -> None:
        while time.monotonic() - self._requested_at < HISTORY:
            # The first sample includes connecting, and an outage should be seen to end promptly.
            cost = self._cost if len(self._points) > 1 and not self.broker_error else 0.0
            self._woken.wait(min(MAX_INTERVAL, max(MIN_INTERVAL, REST_FACTOR * cost)))
            self._woken.clear()
            if self._stopped.is_set():
                return
            if self._app._runtime.close_count != self._close_count:
                # A mounted dashboard gets no shutdown event. The next request starts it again.
                self._is_outdated = True
                if self.monitor is not None:
                    self.monitor.stop()
                return
            try:
                self.sample()
            except TaskmqError as error:  # the pages report an outage
                logger.debug("Cannot sample the store: %s", error)

    def _knows_workers(self) -> bool:
        if self.monitor is None:
            return keeps_jobs(self._store)
        return self.monitor.coverage().knows_workers

    def _point(self, new: Snapshot, days: dict[int, Figures], has_store: bool) -> Point:
        fleet = self.fleet(new)
        depth = sum(fleet.row(queue)["ready"] for queue in new.queues)
        oldest = [q.oldest_ready_at for q in new.queues if q.oldest_ready_at is not None]
        is_known = len(oldest) >= sum(bool(queue.ready) for queue in new.queues)
        wait = None
        if is_known and (oldest or has_store):
            wait = max(0.0, new.at - min(oldest, default=new.at))
        self._outcomes.add(new.at, days, 0 if self.monitor is None else self.monitor.state.failures)
        attempts, failures = self._outcomes.rates(fleet.history_interval())
        # A worker of release 0.5.0 does not say whether it keeps a history.
        has_history = fleet.keeps_history() and bool(days or not fleet.has_processed())
        if not failures and not (has_history and self._hears_failures(fleet, has_store)):
            failures = None
        live = [worker for worker in new.workers if not is_gone(worker, new.at)]
        throughput = self._throughput(live)
        if not live and has_store and self._knows_workers():
            throughput = attempts  # a worker may have come and gone between two samples
        return Point(new.at, throughput, failures, depth, wait)

    def _hears_failures(self, fleet: Fleet, has_store: bool) -> bool:
        """Whether each worker that stores no history sends task events."""
        if self.monitor is None:
            return has_store
        coverage = self.monitor.coverage()
        is_heard = coverage.knows_workers if has_store else coverage.knows_jobs
        return is_heard and set(coverage.silent_workers).isdisjoint(fleet.outside())

    def _throughput(self, live: Sequence[WorkerRecord]) -> float | None:
        observed = {} if self.monitor is None else {w.id: w for w in self.monitor.state.workers()}
        earlier, rates = self._counters, {}
        self._counters = {
            w.id: observed[w.id].record()
            if w.id in observed and not details_of(w).registered
            else w
            for w in live
        }
        for worker in self._counters.values():
            last = earlier.get(worker.id)
            if last is None or not last.is_same_run(worker):
                continue
            if worker.heartbeat_at > last.heartbeat_at:
                done = max(0, worker.processed - last.processed)
                rates[worker.id] = done / (worker.heartbeat_at - last.heartbeat_at)
            elif worker.id in self._rates:
                rates[worker.id] = self._rates[worker.id]
        self._rates = rates
        return sum(rates.values()) if rates else None


def _stored_totals(store: Transport, now: float) -> dict[int, Figures]:
    try:
        return daily_totals(store, now) if keeps_jobs(store) else {}
    except SchemaMismatch:  # the Tasks page reports it, and the other pages do not need it
        return {}
