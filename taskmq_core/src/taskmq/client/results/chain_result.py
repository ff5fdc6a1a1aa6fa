"""The handle of a submitted chain or chord."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from .result import Result

if TYPE_CHECKING:
    from taskmq.app import App
    from taskmq.tasks.task import Task

__all__ = ["ChainResult"]


class ChainResult(Result[Any]):
    """The handle of the last step. ``workflow`` is the id of its workflow."""

    __slots__ = ("workflow",)

    def __init__(
        self, app: App, job_id: str, workflow: str, task: Task[..., Any] | None = None
    ) -> None:
        super().__init__(app, job_id, task)
        self.workflow = workflow
