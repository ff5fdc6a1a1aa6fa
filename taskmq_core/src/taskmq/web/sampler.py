"""One sampler reads queue depths and worker counters for all viewers, and keeps their history."""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass

from taskmq.app import App
from taskmq.errors import TaskmqError, TransportError
from taskmq.records import QueueStats, WorkerRecord
from taskmq.transport import keeps_jobs

from .monitor import Monitor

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
    failures: int | None = None
    """Without a job store: the failures that events have reported so far."""

    @property
    def live_workers(self) -> list[WorkerRecord]:
        return [worker for worker in self.workers if not worker.is_stale(self.at)]


@dataclass(frozen=True)
class Point:
    """One sample of the charts. ``None`` means unknown."""

    at: float
    throughput: float | None
    """Deliveries finished per second, between each live worker's last two heartbeats."""
    failures: float | None
    """New dead letters per minute; without a job store, failed jobs."""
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
        self._reported_failures = 0
        self._cost = 0.0
        self._requested_at = 0.0
        self._close_count = 0  # the app's, at the last request
        self._is_outdated = False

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
            self._is_outdated = False
            try:
                queues, workers = store.stats(), store.workers()
            except TransportError as error:
                self.broker_error = "" if keeps_jobs(store) else str(error)
                raise
            self.broker_error, self._cost = "", time.monotonic() - started
            snapshot = self._with_events(Snapshot(self._app._runtime.clock.now(), queues, workers))
            self._points.append(self._point(snapshot, self._snapshot, keeps_jobs(store)))
            self._snapshot = snapshot
            self._reported_failures = snapshot.failures or self._reported_failures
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

    def _with_events(self, stored: Snapshot) -> Snapshot:
        if self.monitor is None:
            return stored
        state, registered = self.monitor.state, {worker.id for worker in stored.live_workers}
        others = {w.id: w.record() for w in state.workers() if w.id not in registered}
        workers = [*(w for w in stored.workers if w.id not in others), *others.values()]
        failures = state.failures if self.monitor.coverage().knows_jobs else None
        return Snapshot(stored.at, stored.queues, workers, failures=failures)

    def _point(self, new: Snapshot, old: Snapshot | None, has_store: bool) -> Point:
        depth = sum(queue.ready for queue in new.queues)
        oldest = [q.oldest_ready_at for q in new.queues if q.oldest_ready_at is not None]
        is_known = len(oldest) >= sum(bool(queue.ready) for queue in new.queues)
        wait = None
        if is_known and (oldest or has_store):
            wait = max(0.0, new.at - min(oldest, default=new.at))
        if old is None:
            return Point(new.at, None, None, depth, wait)
        count = self._new_failures(new, old, has_store)
        failures = None if count is None else 60 * count / max(new.at - old.at, MIN_INTERVAL)
        return Point(new.at, self._throughput(new, old, has_store), failures, depth, wait)

    def _new_failures(self, new: Snapshot, old: Snapshot, has_store: bool) -> int | None:
        if not has_store:
            return None if new.failures is None else new.failures - self._reported_failures
        dead = {queue.queue: queue.dead for queue in old.queues}
        return sum(max(0, queue.dead - dead.get(queue.queue, 0)) for queue in new.queues)

    def _throughput(self, new: Snapshot, old: Snapshot, has_store: bool) -> float | None:
        earlier, rates = {worker.id: worker for worker in old.workers}, {}
        live = new.live_workers
        for worker in live:
            last = earlier.get(worker.id)
            if last is None or not last.is_same_run(worker):
                continue
            if worker.heartbeat_at > last.heartbeat_at:
                done = max(0, worker.processed - last.processed)
                rates[worker.id] = done / (worker.heartbeat_at - last.heartbeat_at)
            elif worker.id in self._rates:
                rates[worker.id] = self._rates[worker.id]
        self._rates = rates
        is_idle = not live and has_store  # else workers may be out of sight
        return sum(rates.values()) if rates or is_idle else None
