"""The handle of a submitted chain or chord."""

from __future__ import annotations

from typing import Any

from taskmq.result import Result
from taskmq.tasks import Task

from .run import WorkflowRun

__all__ = ["ChainResult"]


class ChainResult(Result[Any]):
    """The handle of the last step. ``run`` is the workflow."""

    __slots__ = ("run",)

    def __init__(self, run: WorkflowRun, task: Task[..., Any]) -> None:
        super().__init__(run.app, run.plan.result, task)
        self.run = run

    def revoke(self, *, terminate: bool = False, by: str | None = None) -> bool:
        """Revoke all unfinished steps. Return false if there was none."""
        # The last step goes first, or it would be skipped with an earlier one.
        count = self.app.revoke_jobs(self.id, terminate=terminate, by=by)
        return count + self.run.cancel(terminate=terminate, by=by) > 0
