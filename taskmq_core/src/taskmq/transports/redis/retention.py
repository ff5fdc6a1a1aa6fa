"""Delete finished jobs early when Redis is short of memory.

Jobs go in the order in which their ``result_ttl`` would end, and only those that
`taskmq.transport.storage` calls disposable.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Iterator
from statistics import fmean

from taskmq.errors import StoreFull
from taskmq.transport.storage import DISPOSABLE

from .job_index import JobIndex, JobSummary
from .pruning import Survey
from .server import Server

__all__ = ["Retention", "finished_size"]

logger = logging.getLogger("taskmq.redis")

HIGH_WATER = 0.8
"""Maintenance deletes finished jobs above this share of ``maxmemory``."""
KEPT_SHARE = 0.1
"""Maintenance leaves finished jobs this share, even if other keys fill the server."""
MIN_AGE = 10.0
"""Seconds in which a caller reads a result. Younger jobs go only if a write would fail, or
as `YOUNG_SHARE` says."""
EVICTION_MARK, YOUNG_SHARE = 0.9, 0.5
"""A server that evicts keys refuses no write before it does. Above the first share of its limit,
finished jobs of any age keep only the second."""
HEADROOM = 1 << 20
"""Bytes that are freed beyond what a refused write needs."""
PAGE = 500
MAX_PER_MAINTENANCE = 5000
PAUSE_PER_KEPT_JOB = 0.001
"""Seconds. A pass that had to skip many jobs is not repeated at once."""
WARNING_INTERVAL = 600.0


def finished_size(index: JobIndex) -> tuple[int, int]:
    """The number of finished jobs, and an estimate of their bytes."""
    count = index.count("finished")
    sample = index.sample("finished", count)
    return count, round(count * fmean(job.size for job in sample)) if sample else 0


class Retention:
    """``index`` returns the index of the mode in use, and ``now`` an injected clock's time."""

    def __init__(
        self, server: Server, index: Callable[[], JobIndex], now: Callable[[], float | None]
    ) -> None:
        self._server = server
        self._index = index
        self._now = now
        self._trim_at: dict[tuple[float, float], float] = {}
        """When each kind of pass may run again."""
        self._make_room_at = self._warn_at = 0.0
        self._unreported = 0
        self._active_members: dict[str, str] = {}

    def trim(self, max_skipped: float = math.inf) -> int:
        """Delete jobs if the server is near its limit, and return their number. Raises
        `TransportError`."""
        memory = self._server.memory()
        if memory is None or memory.limit is None:
            return 0
        excess = memory.used - HIGH_WATER * memory.limit
        if excess <= 0:
            return 0
        finished = finished_size(self._index())[1]
        is_urgent = memory.evicts and memory.used > EVICTION_MARK * memory.limit
        if is_urgent and finished > YOUNG_SHARE * memory.limit:
            share, min_age = YOUNG_SHARE, -math.inf
        else:
            share, min_age = KEPT_SHARE, MIN_AGE
        if time.monotonic() < self._trim_at.get((share, max_skipped), 0.0):
            return 0
        size = min(excess, finished - share * memory.limit)
        deleted, kept = self._delete(size, min_age, MAX_PER_MAINTENANCE, max_skipped)
        self._trim_at[share, max_skipped] = time.monotonic() + kept * PAUSE_PER_KEPT_JOB
        return deleted

    def trim_after_writes(self) -> None:
        """A `trim` that does not keep a writer waiting for a long search."""
        self.trim(max_skipped=PAGE)

    def make_room(self, size: int) -> bool:
        """Delete jobs for a refused write of ``size`` bytes. Returns whether any was deleted."""
        if time.monotonic() < self._make_room_at:
            return False
        memory = self._server.memory()
        excess = max(0, memory.used - memory.limit) if memory and memory.limit else 0
        if memory and memory.limit and excess + size > 2 * finished_size(self._index())[1]:
            return False  # other data fills the server: the results would be lost for nothing
        wanted = excess + 2 * size + HEADROOM
        deleted, kept = self._delete(wanted, MIN_AGE)
        if not deleted:
            deleted, kept = self._delete(wanted, -math.inf)
        if not deleted:
            self._make_room_at = time.monotonic() + min(MIN_AGE, kept * PAUSE_PER_KEPT_JOB)
        return deleted > 0

    def _delete(
        self, size: float, min_age: float, most: float = math.inf, max_skipped: float = math.inf
    ) -> tuple[int, int]:
        """Free about ``size`` bytes. Returns how many jobs were deleted, and how many skipped."""
        index, deleted, kept = self._index(), 0, 0
        before = self._server_time() - min_age
        survey = Survey(index, self._active_members)
        with index.deleting() as delete:
            while size > 0 and deleted < most and kept < max_skipped:
                if not (members := index.members("finished", kept, PAGE)):
                    break
                chosen = []
                for job in _disposable(survey, index.summaries(members), before):
                    if size > 0:
                        chosen.append(job)
                        size -= job.size
                try:
                    count = delete(chosen) if chosen else 0
                except StoreFull:  # without Lua, even deleting needs some memory
                    break
                deleted += count
                kept += len(members) - len(chosen) if size > 0 else 0
                if chosen and not count:  # another process has deleted them, which frees as much
                    return deleted + len(chosen), kept
        self._warn(deleted)
        return deleted, kept

    def _server_time(self) -> float:
        now = self._now()
        return self._server.time() if now is None else now

    def _warn(self, deleted: int) -> None:
        self._unreported += deleted
        if deleted and time.monotonic() >= self._warn_at:
            logger.warning(
                "%s is near its maxmemory: deleted %d finished jobs and their results before their "
                "result_ttl ended. Raise maxmemory or lower result_ttl; `taskmq status` shows what "
                "takes the space",
                self._server.where,
                self._unreported,
            )
            self._unreported, self._warn_at = 0, time.monotonic() + WARNING_INTERVAL


def _disposable(survey: Survey, jobs: list[JobSummary], before: float) -> Iterator[JobSummary]:
    """The jobs that nothing needs, if they and their workflows have ended by ``before``."""
    old = [job for job in jobs if job.state in DISPOSABLE and (job.finished_at or 0.0) <= before]
    survey.examine(old)
    return (job for job in old if survey.end_of(job) < before)
