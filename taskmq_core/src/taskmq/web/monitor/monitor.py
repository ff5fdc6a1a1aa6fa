"""The thread that receives events and polls the workers. Pages never wait for it."""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass

from taskmq.admin.remote_workers import merged_workers
from taskmq.base.clock import Clock
from taskmq.errors import TransportError
from taskmq.records import WorkerRecord
from taskmq.transport.event_source import EventSource, JobEvent, Subscription, WorkerEvent

from .state import ClusterState

__all__ = ["Coverage", "Monitor"]

logger = logging.getLogger("taskmq.web")

RECEIVE_TIMEOUT = 0.25
MAINTENANCE_INTERVAL = 1.0
POLL_INTERVAL = 5.0
IDLE_POLL_INTERVAL = 20.0
"""Without viewers. It is short enough that a worker without heartbeats does not look stale."""
MIN_POLL_INTERVAL = 0.5
"""A new worker is polled at once, but many new workers share one poll."""
VIEWER_TIMEOUT = 60.0
DISCOVERY_TIME = 2.0
"""Seconds after connecting until a lack of replies means that there are no workers."""
RECONNECT_DELAY = 1.0
ADVICE_TTL = 300.0


@dataclass(frozen=True)
class Coverage:
    """What the pages know, so that they can explain the rest."""

    can_broadcast: bool
    enables_events: bool
    since: float | None
    """When the first connection was made."""
    error: str
    """Why there is no connection now."""
    gap: tuple[float, float] | None
    """The start and end of the latest outage."""
    advice: list[str]
    silent_workers: list[str]
    """Live workers that are not known to send job events."""
    knows_workers: bool
    knows_jobs: bool
    """Whether events are arriving from at least one worker."""


class Monitor:
    def __init__(self, source: EventSource, clock: Clock, *, enable_events: bool) -> None:
        self.source, self.state = source, ClusterState(clock)
        self.idle_timeout: float | None = None
        """Seconds after the last request at which it disconnects, until the next request."""
        self._clock, self._enable_events = clock, enable_events
        self._starting = threading.Lock()
        self._stopped = threading.Event()
        self._thread: threading.Thread | None = None
        self._viewed_at = -math.inf
        self._since: float | None = None
        self._connected_at: float | None = None
        self._lost_at: float | None = None
        self._gap: tuple[float, float] | None = None
        self._error = ""
        self._advice: dict[str, float] = {}

    def start(self) -> None:
        """Start unless it runs already. Each request calls this."""
        with self._starting:
            self._viewed_at = time.monotonic()
            if self.source.can_broadcast and not (self._thread and self._thread.is_alive()):
                self._stopped.clear()
                self._thread = threading.Thread(target=self._run, name="taskmq-events", daemon=True)
                self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        if self._thread is not None:
            self._thread.join(timeout=5)

    def workers(self, registered: Sequence[WorkerRecord]) -> list[WorkerRecord]:
        """The workers of a store, and those that only events report."""
        now, observed = self._clock.now(), self.state.worker_reports()
        return merged_workers(registered, observed, now, is_listening=self._has_waited(now))

    def _has_waited(self, now: float) -> bool:
        connected_at = self._connected_at
        return connected_at is not None and now - connected_at > DISCOVERY_TIME

    def coverage(self) -> Coverage:
        now, is_connected = self._clock.now(), self._connected_at is not None
        live = [worker for worker in self.state.workers() if not worker.is_stale(now)]
        return Coverage(
            can_broadcast=self.source.can_broadcast,
            enables_events=self._enable_events,
            since=self._since,
            error=self._error,
            gap=self._gap,
            advice=[text for text, at in self._advice.copy().items() if now - at < ADVICE_TTL],
            silent_workers=[worker.id for worker in live if not worker.sends_job_events],
            knows_workers=self._has_waited(now) or (is_connected and bool(live)),
            knows_jobs=is_connected and any(worker.sends_job_events for worker in live),
        )

    def _is_wanted(self) -> bool:
        is_idle = time.monotonic() - self._viewed_at > (self.idle_timeout or math.inf)
        return not (is_idle or self._stopped.is_set())

    def _run(self) -> None:
        while self._is_wanted():
            try:
                with self.source.subscribe(job_events=True) as subscription:
                    self._on_connected()
                    self._follow(subscription)
            except TransportError as error:
                if not self._error:
                    logger.warning("Cannot receive events; reconnecting: %s", error)
                self._error = str(error)
                self._stopped.wait(RECONNECT_DELAY)

    def _on_connected(self) -> None:
        now = self._clock.now()
        if self._lost_at is not None:
            self._gap = self._lost_at, now
            self.state.note_outage()
        self._since, self._connected_at, self._error = self._since or now, now, ""

    def _follow(self, subscription: Subscription) -> None:
        polled_at = maintained_at = -math.inf
        has_new_worker = False
        try:
            while self._is_wanted():
                now = time.monotonic()
                is_viewed = now - self._viewed_at < VIEWER_TIMEOUT
                interval = POLL_INTERVAL if is_viewed else IDLE_POLL_INTERVAL
                if now - polled_at >= (MIN_POLL_INTERVAL if has_new_worker else interval):
                    if self._enable_events:
                        subscription.enable_job_events()
                    subscription.request_reports()
                    polled_at, has_new_worker = now, False
                if now - maintained_at >= MAINTENANCE_INTERVAL:
                    self.state.maintain()
                    maintained_at = now
                has_new_worker |= self._receive(subscription)
        finally:
            self._connected_at, self._lost_at = None, self._clock.now()

    def _receive(self, subscription: Subscription) -> bool:
        """Returns whether a new worker has appeared."""
        has_new_worker = False
        for update in subscription.receive(RECEIVE_TIMEOUT):
            if isinstance(update, WorkerEvent):
                has_new_worker |= self.state.add_worker_event(update)
            elif not isinstance(update, JobEvent):
                self._advice[update.advice] = self._clock.now()
            else:
                self.state.add_job_event(update)
        return has_new_worker
