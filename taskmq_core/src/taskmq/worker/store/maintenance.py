"""Run the store's maintenance and prune old data, at intervals that follow the worker's load."""

from __future__ import annotations

import logging
from collections.abc import Callable

from taskmq.base.stall_detection import LoopPhase
from taskmq.client.runtime import Runtime
from taskmq.errors import TransportError
from taskmq.jobs.ids import new_id

from .fetcher import Fetcher
from .reconnection import Reconnection

__all__ = ["Maintenance", "OrphanedDocuments"]

logger = logging.getLogger("taskmq.worker")

MAINTENANCE_INTERVAL = 5.0
IDLE_MAINTENANCE_INTERVAL = 10.0
"""The default, which is also how long a lost wake-up can go unnoticed."""
PLANS_INTERVAL = 1800.0
"""Seconds between prunings of the plans and progress reports of deleted jobs."""
RETENTION_INTERVAL = 60.0
"""Seconds between prunings of dead letters that are past their retention limits."""
BACKLOG_INTERVAL = 0.05
"""Seconds until the next maintenance if the last one left a backlog."""
BACKLOG_SIZE = 1000
"""A maintenance step that handles this many items has probably left a backlog."""
LEASE = "taskmq:prune-documents"


class Maintenance:
    """The loop calls `run` after `idle_interval` seconds, or `busy_interval` if it has work."""

    def __init__(
        self,
        runtime: Runtime,
        fetcher: Fetcher,
        reconnection: Reconnection,
        monotonic: Callable[[], float],
        idle_interval: float | None,
    ) -> None:
        self._runtime = runtime
        self._fetcher = fetcher
        self._reconnection = reconnection
        self.idle_interval = idle_interval or IDLE_MAINTENANCE_INTERVAL
        self.busy_interval = max(MAINTENANCE_INTERVAL, self.idle_interval / 10)
        self._documents = OrphanedDocuments(runtime)
        self._prune_dead_letters_at = 0.0
        self._prune_plans_at = monotonic() + PLANS_INTERVAL / 6
        self.has_run = False

    def run(self, now: float, activity: int) -> float:
        """Run the store's maintenance and the prunings that are due, and return the seconds until
        the next run. Errors are only logged."""
        self.has_run = True
        interval = self.idle_interval
        self._fetcher.stall_detector.at(LoopPhase.STORE)
        if self._reconnection.is_pending:
            self._reconnection.announce()
        try:
            report = self._runtime.transport.maintain()
            if report.dropped:
                self._fetcher.report_dropped(report.dropped)
            self._documents.may_be_orphaned |= report.purged > 0
            if now >= self._prune_plans_at:
                self._prune_plans_at = now + PLANS_INTERVAL
                self._documents.prune(activity, PLANS_INTERVAL)
            done = max(report.reclaimed, report.expired, report.purged, report.keys_purged)
            if max(done, self._prune_dead_letters(now)) >= BACKLOG_SIZE:
                interval = BACKLOG_INTERVAL
        except TransportError as error:
            logger.debug("cannot run maintenance: %s", error)
            self._reconnection.is_pending = True
            interval = min(interval, IDLE_MAINTENANCE_INTERVAL)
        except Exception:
            logger.exception("maintenance failed")
        self._fetcher.stall_detector.at(LoopPhase.WORKING)
        return interval

    def _prune_dead_letters(self, now: float) -> int:
        ttl, keep = self._runtime.config.dead_letter_ttl, self._runtime.config.max_dead_letters
        if (ttl is None and keep is None) or now < self._prune_dead_letters_at:
            return 0
        count = self._runtime.dead_letters.prune(ttl=ttl, keep=keep)
        if count:
            logger.info("deleted %d dead letters (dead_letter_ttl, max_dead_letters)", count)
        else:
            self._prune_dead_letters_at = now + min(RETENTION_INTERVAL, ttl or RETENTION_INTERVAL)
        return count


class OrphanedDocuments:
    """Deletes the workflow plans, progress reports, aliases and logs of jobs that are gone.

    Finding them reads every plan and report. So one worker of the fleet does it in each interval,
    and a worker that has seen no job run or go away does not try.
    """

    def __init__(self, runtime: Runtime) -> None:
        self.may_be_orphaned = True
        """Set it when jobs were deleted."""
        self._runtime = runtime
        self._activity = 0

    def prune(self, activity: int, interval: float) -> None:
        """``activity`` changes whenever the worker has work. Raises `TransportError`."""
        # Imported late, to save memory.
        from taskmq.transport.documents import aliases, progress, workflow_plans

        from . import job_log_pruning

        store, now = self._runtime.transport, self._runtime.clock.now()
        if not self._runtime.config.job_logs:  # logs must also go after it was switched off
            job_log_pruning.prune_leftovers(store, now)
        if not self.may_be_orphaned and activity == self._activity:
            return
        if store.acquire(LEASE, new_id(), 0.9 * interval):
            workflow_plans.prune(store, now)
            progress.prune(store, now)
            aliases.prune(store)
        self.may_be_orphaned, self._activity = False, activity
