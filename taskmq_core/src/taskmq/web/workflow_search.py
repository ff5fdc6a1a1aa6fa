"""Find workflows through their jobs, because a Celery canvas has no stored plan."""

from __future__ import annotations

from dataclasses import dataclass, field

from msgspec.structs import replace

from taskmq.admin.jobs import search
from taskmq.errors import ConfigError
from taskmq.records import JobRecord
from taskmq.states import JobState
from taskmq.transport import Transport
from taskmq.transport.documents import workflow_plans
from taskmq.transport.documents.workflow_plans import Head, Plan
from taskmq.transport.job_states import WITHOUT_VALUES
from taskmq.transport.scans import JobScan
from taskmq.workflow.status import WorkflowState, has_jobs, state_of

__all__ = ["STATES", "Found", "canvas_plan", "find_workflows"]

STATES = ("RUNNING", "PAUSED", "FAILED", "SUCCEEDED", "REVOKED")
PAGE = 25
SMALL_BATCH, BATCH = 50, 1000
MAX_JOBS, MAX_WORKFLOWS = 20_000, 500
"""What one request examines."""
EXPIRED = "expired/"
"""Starts a cursor among the workflows whose only failure is an expired job."""


@dataclass
class Found:
    """A page of workflows, with the most recent job first."""

    rows: list[tuple[Head, WorkflowState]] = field(default_factory=list)
    cursor: str | None = None


def find_workflows(store: Transport, name: str, state: str, cursor: str) -> Found:
    """``name`` is any part of a workflow's name or id. ``FAILED`` selects every workflow with a
    dead letter or an expired job, also if its other jobs still run. Raises `ConfigError`."""
    if state not in ("", *STATES):
        raise ConfigError(f"state must be one of {', '.join(STATES)}, got {state!r}")
    if state != "FAILED":
        return _Search(store, name, state, None).page(cursor, Found())
    found = Found()
    if not cursor.startswith(EXPIRED):
        found, cursor = _Search(store, name, "", JobState.FAILED).page(cursor, found), ""
        if found.cursor is not None:
            return found
    _Search(store, name, "", JobState.EXPIRED).page(cursor.removeprefix(EXPIRED), found)
    return Found(found.rows, found.cursor and EXPIRED + found.cursor)


def canvas_plan(workflow_id: str, jobs: list[JobRecord]) -> Plan:
    """A plan without nodes, from jobs in store order."""
    tasks = list(dict.fromkeys(job.task for job in jobs))
    name = " → ".join(tasks if len(tasks) < 4 else (tasks[0], "…", tasks[-1]))
    created_at, last = jobs[0].enqueued_at, jobs[-1].id
    return Plan(id=workflow_id, name=name, created_at=created_at, result=last, size=0, nodes=())


class _Search:
    """Lists each workflow on the page that has its newest job in ``job_state``."""

    def __init__(self, store: Transport, name: str, state: str, job_state: JobState | None) -> None:
        self._store, self._name, self._state = store, name.lower(), state
        self._wanted = JobScan(in_workflow=True, state=job_state)
        self._met: set[str] = set()

    def page(self, cursor: str, found: Found) -> Found:
        is_first_page, examined, limit = not cursor, 0, SMALL_BATCH
        while True:
            page = search(self._store, replace(self._wanted, limit=limit), cursor)
            members: dict[str, list[JobRecord]] = {}
            for job in page.jobs if page.newest_first else reversed(page.jobs):
                if job.workflow is not None and job.workflow not in self._met:
                    members.setdefault(job.workflow, []).append(job)
            if limit > SMALL_BATCH and len(members) > SMALL_BATCH:  # past the large workflow
                limit //= 4
                continue
            self._met.update(members)
            if not is_first_page and page.newest_first:
                members = {name: jobs for name, jobs in members.items() if self._is_newest(jobs[0])}
            found.rows += self._rows(members)
            cursor, found.cursor = page.cursor or "", page.cursor
            examined += len(page.jobs)
            is_window_end = page.newest_first and len(page.jobs) < limit
            is_enough = len(found.rows) >= PAGE or len(self._met) >= MAX_WORKFLOWS
            if not cursor or is_window_end or is_enough or examined >= MAX_JOBS:
                return found
            limit = SMALL_BATCH if len(members) > 1 else min(BATCH, 4 * limit)

    def _is_newest(self, job: JobRecord) -> bool:
        later = replace(WITHOUT_VALUES, workflow=job.workflow, after=job.id, limit=1)
        return not self._store.find(replace(later, states=self._wanted.states))

    def _rows(self, members: dict[str, list[JobRecord]]) -> list[tuple[Head, WorkflowState]]:
        stored = workflow_plans.heads(self._store, list(members)) if members else []
        known = {head.id: head for head in stored}
        heads = [known.get(id) or canvas_plan(id, jobs[::-1]) for id, jobs in members.items()]
        heads = [head for head in heads if self._name in f"{head.name} {head.id}".lower()]
        if self._wanted.state is JobState.EXPIRED:
            heads = [x for x in heads if not has_jobs(self._store, x.id, (JobState.FAILED,))]
        rows = zip(heads, state_of(self._store, heads), strict=True)
        return [(head, state) for head, state in rows if self._state in ("", state.value)]
