"""Keep the registry small, however many workers die without leaving it.

Every worker reads the registry, and a store keeps a silent worker's entry for a day. Only the
newest of those entries are of use to an operator.
"""

from __future__ import annotations

from collections.abc import Sequence

from taskmq.admin.control import running_jobs
from taskmq.records import JobFilter, WorkerRecord
from taskmq.transport import Transport

__all__ = ["DeadWorkers"]

MAX_KEPT = 20
MIN_SILENCE = 600.0
CONFIRMATION_TIME = 60.0
"""Seconds between two reads that must both show the silence. After an outage every worker seems
silent until it has reconnected."""
REMOVED_AT_ONCE = 50


class DeadWorkers:
    """Removes the entries of dead workers beyond the newest `MAX_KEPT`."""

    def __init__(self, store: Transport) -> None:
        self._store = store
        self._suspected_at: dict[tuple[str, float], float] = {}
        self._dead: list[WorkerRecord] = []

    def observe(self, entries: Sequence[WorkerRecord], now: float) -> None:
        """Take note of the registry as it is now. Raises `TransportError`."""
        silent = [each for each in entries if each.is_stale(now - MIN_SILENCE)]
        silent.sort(key=lambda each: each.heartbeat_at, reverse=True)
        surplus = {(each.id, each.heartbeat_at): each for each in silent[MAX_KEPT:]}
        self._suspected_at = {key: self._suspected_at.get(key, now) for key in surplus}
        confirmed_by = now - CONFIRMATION_TIME
        dead = [surplus[key] for key, at in self._suspected_at.items() if at <= confirmed_by]
        # A task that holds the GIL silences its worker, while a helper process renews its lease.
        holders = {job.worker for job in running_jobs(self._store, JobFilter())} if dead else set()
        self._dead = [each for each in dead if each.id not in holders]

    def remove_some(self) -> None:
        """Remove a few entries, so that the calling thread is soon free again. A worker that has
        restarted under the same name keeps its entry. Raises `TransportError`."""
        chosen, self._dead = self._dead[-REMOVED_AT_ONCE:], self._dead[:-REMOVED_AT_ONCE]
        for worker in chosen:
            self._store.reclaim(worker)
