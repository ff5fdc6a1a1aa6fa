"""A job store that may not exist."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import nullcontext, suppress

from taskmq.base.clock import SystemClock
from taskmq.base.idle_calls import IdleGate
from taskmq.base.urls import without_passwords
from taskmq.errors import TaskmqError, TransportUnavailable
from taskmq.jobs.envelope import Sealed
from taskmq.plugins import open_transport
from taskmq.records import JobFilter, JobRecord, QueueStats
from taskmq.transport import Enqueued, Listener, Transport
from taskmq.transport.wrappers import ForwardingTransport

from .drivers.base import logger

__all__ = ["OptionalStore"]

PROBE_INTERVAL = 1.0
"""The least seconds between two checks for the store."""


class OptionalStore(ForwardingTransport):
    """Acts as an empty store until ``exists`` finds the real one.

    The check runs in the thread that calls `listen`, never in the worker's loop. ``gate`` limits
    how often a waiting worker makes it.
    """

    def __init__(
        self,
        url: str,
        exists: Callable[[], bool],
        open_store: Callable[[], Transport],
        gate: IdleGate,
    ) -> None:
        super().__init__(open_transport("memory://", clock=SystemClock()))
        self.name = without_passwords(url)
        self.is_open = False
        self._exists, self._open_store, self._gate = exists, open_store, gate
        self._probe_at = 0.0
        self._has_failed = False
        self._lock = threading.Lock()

    def probe(self, *, now: bool = False) -> bool:
        """Open the store if it exists. Returns whether it is open. With ``now``, the interval is
        ignored and an outage is raised."""
        if self.is_open or (not now and time.monotonic() < self._probe_at):
            return self.is_open
        self._probe_at = time.monotonic() + PROBE_INTERVAL
        with nullcontext() if now else suppress(TransportUnavailable):  # it is reported elsewhere
            if self._exists():
                self._try_to_open()
        return self.is_open

    def _try_to_open(self) -> None:
        try:
            self.open()
        except TaskmqError as error:
            if not self._has_failed:
                logger.warning("Cannot open %s, which may hold jobs: %s", self.name, error)
            self._has_failed = True

    def open(self) -> None:
        """Open the store, and create it if needed."""
        with self._lock:
            if not self.is_open:
                placeholder, self.inner = self.inner, self._open_store()
                self.is_open = True
                for worker in placeholder.workers():
                    self.inner.register(worker)
                    self.inner.unpark(worker.tasks)

    def enqueue(self, sealed: Sequence[Sealed]) -> list[Enqueued]:
        self.open()
        return super().enqueue(sealed)

    def listen(
        self, queues: Sequence[str] = (), jobs: Sequence[str] = (), kinds: Sequence[str] = ()
    ) -> Listener:
        if not self.is_open and self._gate.passes():
            self.probe(now=True)
        if not self.is_open:
            raise TransportUnavailable(f"{self.name} does not exist")
        return super().listen(queues, jobs, kinds)

    def get(self, job_ids: Sequence[str]) -> list[JobRecord | None]:
        self.probe()
        return super().get(job_ids)

    def find(self, filter: JobFilter) -> list[JobRecord]:
        return super().find(filter) if self.probe() else []

    def stats(self, queues: Sequence[str] | None = None) -> list[QueueStats]:
        return super().stats(queues) if self.probe() else []

    def purge(self, queue: str) -> int:
        return super().purge(queue) if self.probe() else 0

    def revoke(
        self, job_ids: Sequence[str], *, terminate: bool = False, by: str = ""
    ) -> list[bool]:
        self.probe()
        return super().revoke(job_ids, terminate=terminate, by=by)
