"""Find out from the worker registry whether a taskmq worker can run a native job."""

from __future__ import annotations

import time
from collections.abc import Iterable
from contextlib import AbstractContextManager

from taskmq.records import WorkerRecord
from taskmq.transports.redis.lists.inbound import InboundStore
from taskmq_celery.wire.worker_liveness import is_gone

__all__ = ["LiveWorkers"]

MAX_AGE = 0.05
"""Seconds for which entries are cached."""


class LiveWorkers:
    """Reads only the entries that have answered earlier questions, for as long as those suffice.
    So the cost does not grow with the number of workers. Threads may share it. Each read is
    made inside ``pool_limit``."""

    def __init__(self, store: InboundStore, pool_limit: AbstractContextManager[None]) -> None:
        self._store, self._pool_limit = store, pool_limit
        self._matched: list[WorkerRecord] = []
        self._all: list[WorkerRecord] | None = None
        self._expires_at = 0.0

    def can_run(self, task: str, queue: str) -> bool:
        """Whether a worker consumes the queue and has the task. Raises `TransportError`."""
        if time.monotonic() >= self._expires_at:
            with self._pool_limit:
                entries = self._store.named_workers([each.id for each in self._matched])
            self._matched = _live(entries)
            self._all, self._expires_at = None, time.monotonic() + MAX_AGE
        if _find(self._matched, task, queue):
            return True
        if (workers := self._all) is None:
            with self._pool_limit:
                workers = self._all = _live(self._store.workers())
        if found := _find(workers, task, queue):
            self._matched = [*self._matched, found]
        return found is not None

    def invalidate(self) -> None:
        """Call it when a worker in this process has changed its entry."""
        self._expires_at = 0.0


def _live(workers: Iterable[WorkerRecord]) -> list[WorkerRecord]:
    return [each for each in workers if not (each.meta.get("stopping") or is_gone(each))]


def _find(workers: Iterable[WorkerRecord], task: str, queue: str) -> WorkerRecord | None:
    return next((each for each in workers if queue in each.queues and task in each.tasks), None)
