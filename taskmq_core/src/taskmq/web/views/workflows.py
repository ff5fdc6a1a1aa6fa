"""The workflow list, and the page of one workflow or Celery canvas."""

from __future__ import annotations

from collections import Counter
from itertools import islice
from typing import Any

from taskmq.admin.bulk import fingerprint
from taskmq.admin.control import paused_workflows
from taskmq.app import App
from taskmq.errors import UnknownWorkflow
from taskmq.records import JobFilter, JobRecord
from taskmq.states import TERMINAL, JobState
from taskmq.transport.documents import workflow_plans
from taskmq.transport.documents.workflow_plans import Plan
from taskmq.web.context import Context, Fields
from taskmq.web.graph import graph_of
from taskmq.web.job_lists import rows_of
from taskmq.web.workflow_search import STATES, canvas_plan, find_workflows
from taskmq.workflow import WorkflowRun
from taskmq.workflow.status import jobs_of, state_of

__all__ = ["run_of", "workflow", "workflows"]

MAX_JOBS = 10_000
"""Jobs of one workflow that its page reads."""
MAX_LISTED_JOBS = 50


def workflows(context: Context, fields: Fields) -> dict[str, Any]:
    name, state = fields.text("name").strip(), fields.text("state").upper()
    found = find_workflows(context.app.transport, name, state, fields.text("cursor"))
    rows = [
        {
            "id": head.id,
            "name": head.name,
            "kind": "workflow" if head.size else "canvas",
            "state": state,
            "size": head.size or None,
            "created_at": head.created_at,
        }
        for head, state in found.rows
    ]
    return {"workflows": rows, "cursor": found.cursor, "states": STATES}


def workflow(context: Context, fields: Fields) -> dict[str, Any]:
    store, workflow_id = context.app.transport, fields.required("id")
    jobs = list(islice(jobs_of(store, workflow_id, with_envelopes=True), MAX_JOBS))
    plan = _plan(context.app, workflow_id, jobs)
    failed = store.find(
        JobFilter(workflow=plan.id, states=(JobState.FAILED,), limit=MAX_LISTED_JOBS)
    )
    others = [job for job in jobs if job.state is not JobState.FAILED]
    others.sort(key=lambda job: job.state in TERMINAL)
    return {
        "workflow": {
            "id": plan.id,
            "name": plan.name,
            "state": state_of(store, [plan])[0],
            "created_at": plan.created_at,
            "counts": Counter(job.state.value for job in jobs),
            "done": sum(job.state in TERMINAL for job in jobs),
            "total": len(jobs),
            "truncated": len(jobs) == MAX_JOBS,
            "paused": next((p for p in paused_workflows(store) if p.workflow == plan.id), None),
            "can_pause": store.capabilities.workflow_pauses,
        },
        "seen": None
        if len(jobs) == MAX_JOBS
        else "".join(fingerprint(x) for x in jobs if x.dead_reason),
        "graph": graph_of(plan, jobs),
        "failed": rows_of(context, failed),
        "jobs": rows_of(context, others[:MAX_LISTED_JOBS]),
    }


def run_of(app: App, workflow_id: str) -> WorkflowRun:
    """The handle of a workflow or canvas. Raises `UnknownWorkflow`."""
    first = app.transport.find(JobFilter(workflow=workflow_id, limit=1, with_results=False))
    return WorkflowRun(app, _plan(app, workflow_id, first))


def _plan(app: App, workflow_id: str, jobs: list[JobRecord]) -> Plan:
    plan = workflow_plans.load(app.transport, workflow_id)
    if plan is None and not jobs:
        raise UnknownWorkflow(f"workflow {workflow_id} is not in the store: it has no jobs left")
    return plan or canvas_plan(workflow_id, jobs)
