"""List, look up and prune the workflows in a store."""

from __future__ import annotations

from taskmq.app import App
from taskmq.transport.documents import workflow_plans
from taskmq.transport.documents.workflow_plans import Head

from .run import WorkflowRun
from .status import WorkflowState, state_of

__all__ = ["Workflows"]

DEFAULT_LIMIT = 20


class Workflows:
    """The workflows in an app's store. Methods raise `TransportError`.

    A workflow is kept while any of its jobs is: until its dead letters are deleted, and for
    ``result_ttl`` after its end. Workers and `all` then delete its plan.

    >>> for head, state in Workflows(app).all():
    ...     print(head.id, head.name, state)
    """

    def __init__(self, app: App) -> None:
        self._app = app

    def all(
        self,
        limit: int = DEFAULT_LIMIT,
        *,
        name: str | None = None,
        state: WorkflowState | str | None = None,
    ) -> list[tuple[Head, WorkflowState]]:
        """The newest workflows and their states, newest first, with this ``name`` and ``state``."""
        store = self._app._runtime.job_store
        found: list[tuple[Head, WorkflowState]] = []
        wanted = None if state is None else WorkflowState(state)
        known = [head for head in workflow_plans.heads(store) if name is None or head.name == name]
        while known and len(found) < limit:
            page = known[: limit if wanted else limit - len(found)]
            known = known[len(page) :]
            gone = workflow_plans.prune(store, self._app._runtime.clock.now(), page)
            kept = [head for head in page if head.id not in gone]
            rows = zip(kept, state_of(store, kept), strict=True)
            found += [row for row in rows if wanted in (None, row[1])]
        return found[:limit]

    def get(self, workflow_id: str) -> WorkflowRun:
        """The handle of a workflow. Raises `UnknownWorkflow`."""
        return WorkflowRun.find(self._app, workflow_id)

    def prune(self) -> int:
        """Delete the plans of workflows that have no jobs left. Return the count."""
        runtime = self._app._runtime
        return len(workflow_plans.prune(runtime.job_store, runtime.clock.now()))
