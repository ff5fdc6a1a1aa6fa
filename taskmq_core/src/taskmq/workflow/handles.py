"""Restore the handle of a group or a workflow that a step or a job has returned."""

from __future__ import annotations

from typing import TYPE_CHECKING

from taskmq.client.results.result import Result

from .group_result import GroupResult
from .run import WorkflowRun

if TYPE_CHECKING:
    from taskmq.app import App

__all__ = ["workflow_handle"]


def workflow_handle(app: App, workflow_id: str | None, members: list[str] | None) -> object:
    """The reverse of `taskmq.client.results.chain_result.WorkflowHandle`."""
    run = None if workflow_id is None else WorkflowRun(app, workflow_id)
    return run if members is None else GroupResult([Result(app, each) for each in members], run)
