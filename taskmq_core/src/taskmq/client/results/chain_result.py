"""The handle of a submitted chain or chord, and the base of the other handles of workflows."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from .result import Result

if TYPE_CHECKING:
    from taskmq.app import App
    from taskmq.tasks.task import Task

__all__ = ["ChainResult", "WorkflowHandle"]


class WorkflowHandle:
    """Lets a step or a job return the handle of a workflow or a group."""

    def _stored_form(self) -> tuple[App | None, str | None, list[str] | None]:
        """The app and the id of its workflow, if it has one, and the ids of a group's members."""
        raise NotImplementedError


class ChainResult(Result[Any]):
    """The handle of the last step. ``workflow`` is the id of its workflow."""

    __slots__ = ("workflow",)

    def __init__(
        self, app: App, job_id: str, workflow: str, task: Task[..., Any] | None = None
    ) -> None:
        super().__init__(app, job_id, task)
        self.workflow = workflow
