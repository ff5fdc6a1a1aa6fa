"""The workflow list, and the page of one workflow or Celery canvas."""

from __future__ import annotations

from collections import Counter
from itertools import islice
from typing import Any

from taskmq.admin.control import paused_workflows
from taskmq.admin.jobs import search
from taskmq.app import App
from taskmq.errors import UnknownWorkflow
from taskmq.records import JobFilter, JobRecord
from taskmq.states import TERMINAL, JobState
from taskmq.transport.documents import workflow_plans
from taskmq.transport.documents.workflow_plans import Head, Plan
from taskmq.transport.scans import JobScan
from taskmq.web.context import Context, Fields
from taskmq.web.graph import graph_of
from taskmq.web.job_lists import rows_of
from taskmq.workflow import WorkflowRun
from taskmq.workflow.status import jobs_of, state_of

__all__ = ["run_of", "workflow", "workflows"]

PAGE = 25
MAX_SEARCHED_JOBS = 500
"""Jobs of workflows that one page of the list reads."""
MAX_JOBS = 10_000
"""Jobs of one workflow that its page reads."""
MAX_LISTED_JOBS = 50


def workflows(context: Context, fields: Fields) -> dict[str, Any]:
    """Workflows are found through their jobs, because a canvas has no stored plan."""
    store, cursor = context.app.transport, fields.text("cursor")
    members: dict[str, list[JobRecord]] = {}
    for _ in range(MAX_SEARCHED_JOBS // MAX_LISTED_JOBS):
        page = search(store, JobScan(in_workflow=True, limit=MAX_LISTED_JOBS), cursor)
        for job in page.jobs:
            jobs = members.setdefault(job.workflow or "", [])
            jobs.insert(0 if page.newest_first else len(jobs), job)
        cursor = page.cursor or ""
        if (
            not cursor
            or len(members) >= PAGE
            or (page.newest_first and len(page.jobs) < MAX_LISTED_JOBS)
        ):
            break
    stored = workflow_plans.heads(store, list(members)) if members else []
    known = {head.id: head for head in stored}
    heads: list[Head] = [known.get(name) or _canvas(name, jobs) for name, jobs in members.items()]
    rows = [
        {
            "id": head.id,
            "name": head.name,
            "kind": "workflow" if head.id in known else "canvas",
            "state": state,
            "size": head.size if head.id in known else None,
            "created_at": head.created_at,
        }
        for head, state in zip(heads, state_of(store, heads), strict=True)
    ]
    return {"workflows": rows, "cursor": cursor or None}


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
    return plan or _canvas(workflow_id, jobs)


def _canvas(workflow_id: str, jobs: list[JobRecord]) -> Plan:
    """A plan without nodes, from jobs in store order."""
    tasks = list(dict.fromkeys(job.task for job in jobs))
    name = " → ".join(tasks if len(tasks) < 4 else (tasks[0], "…", tasks[-1]))
    created_at, last = jobs[0].enqueued_at, jobs[-1].id
    return Plan(id=workflow_id, name=name, created_at=created_at, result=last, size=0, nodes=())
