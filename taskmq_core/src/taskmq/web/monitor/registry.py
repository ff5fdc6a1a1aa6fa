"""Tell the workers that write a store's history from those whose events must be counted."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Sequence

from taskmq.admin.worker_states import is_gone
from taskmq.base.deadlines import within
from taskmq.errors import TransportError
from taskmq.records import WorkerRecord
from taskmq.transport.event_source import JobEvent

__all__ = ["Registry"]

logger = logging.getLogger("taskmq.web")

MAX_AGE = 10.0
"""Seconds for which an answer is reused."""
MEMORY = 30.0
"""Seconds for which a process counts as registered after its entry was last seen, because its last
events arrive after it has removed the entry."""
MAX_PROCESSES = 2_000
READ_TIMEOUT = 1.0


class Registry:
    """Reads the store's workers when a new process sends an event. Not thread-safe."""

    def __init__(self, read: Callable[[], Sequence[WorkerRecord]]) -> None:
        self._read = read
        self._read_at = -math.inf
        self._seen_at: dict[tuple[str, int | None], float] = {}

    def has(self, event: JobEvent, now: float) -> bool:
        """Whether the event's sender is registered. The answer is for one process, because a swap
        or a rollback gives a worker's name to a process of the other kind."""
        if not event.worker:
            return False
        process = event.worker, event.pid
        if process not in self._seen_at or now - self._read_at > MAX_AGE:
            if len(self._seen_at) >= MAX_PROCESSES:
                del self._seen_at[next(iter(self._seen_at))]
            self._seen_at.setdefault(process, -math.inf)
            self._refresh(now)
        return self._seen_at[process] >= self._read_at - MEMORY

    def _refresh(self, now: float) -> None:
        self._read_at = now
        try:
            with within(READ_TIMEOUT):
                names = {worker.id for worker in self._read() if not is_gone(worker, now)}
        except TransportError as error:
            logger.debug("Cannot read the registered workers: %s", error)
            names = {name for (name, _), at in self._seen_at.items() if at > -math.inf}
        self._seen_at |= {process: now for process in self._seen_at if process[0] in names}
