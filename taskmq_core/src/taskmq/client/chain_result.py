"""The handle of a submitted chain or chord."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from taskmq.result import Result

if TYPE_CHECKING:
    from taskmq.app import App
    from taskmq.tasks import Task

__all__ = ["ChainResult"]


class ChainResult(Result[Any]):
    """The handle of the last step. ``workflow`` is the id of its workflow."""

    __slots__ = ("workflow",)

    def __init__(
        self, app: App, job_id: str, workflow: str, task: Task[..., Any] | None = None
    ) -> None:
        super().__init__(app, job_id, task)
        self.workflow = workflow

    def revoke(self, *, terminate: bool = False, by: str | None = None) -> bool:
        """Revoke all unfinished steps. Return false if there was none."""
        # The last step goes first, or it would be skipped with an earlier one.
        count = self.app.revoke_jobs(self.id, terminate=terminate, by=by)
        return count + self.app.revoke(workflow=self.workflow, terminate=terminate, by=by) > 0
