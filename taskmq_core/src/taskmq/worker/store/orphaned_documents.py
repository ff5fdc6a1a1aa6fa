"""Delete the workflow plans, progress reports, aliases and logs of jobs that are gone.

Finding them reads every plan and report. So one worker of the fleet does it in each interval, and
a worker that has seen no job run or go away does not try.
"""

from __future__ import annotations

from taskmq.app import App
from taskmq.model.ids import new_id

__all__ = ["OrphanedDocuments"]

LEASE = "taskmq:prune-documents"


class OrphanedDocuments:
    def __init__(self, app: App) -> None:
        self.may_be_orphaned = True
        """Set it when jobs were deleted."""
        self._app = app
        self._activity = 0

    def prune(self, activity: int, interval: float) -> None:
        """``activity`` changes whenever the worker has work. Raises `TransportError`."""
        # Imported late, to save memory.
        from taskmq.model import aliases, job_log_pruning, progress, workflow_plans

        store, now = self._app.transport, self._app.clock.now()
        if not self._app.config.job_logs:  # logs must also go after the setting was switched off
            job_log_pruning.prune_leftovers(store, now)
        if not self.may_be_orphaned and activity == self._activity:
            return
        if store.acquire(LEASE, new_id(), 0.9 * interval):
            workflow_plans.prune(store, now)
            progress.prune(store, now)
            aliases.prune(store)
        self.may_be_orphaned, self._activity = False, activity
