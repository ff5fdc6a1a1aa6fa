"""The rows of a list of jobs, with the facts that a job's own record lacks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from taskmq.admin.blockers import blocked_by_letters
from taskmq.admin.control import paused_workflows
from taskmq.admin.job_rows import add_worker_reports
from taskmq.records import JobRecord
from taskmq.transport import keeps_jobs

from .context import Context

__all__ = ["rows_of"]


def rows_of(context: Context, jobs: Sequence[JobRecord]) -> list[dict[str, Any]]:
    """Adds ``blocks`` for a dead letter, ``fraction`` for a running job with a total, the
    status ``held`` for a job of a paused workflow, and ``reserved`` for a leased job that waits."""
    store, rows = context.app.transport, [context.data.row(job) for job in jobs]
    members = [row for row in rows if row["status"] == "ready" and row["workflow"]]
    paused = {each.workflow for each in paused_workflows(store)} if members else ()
    for row in members:
        if row["workflow"] in paused:
            row["status"] = "held"
    stored = jobs if keeps_jobs(store) else ()
    now = context.app._runtime.clock.now()
    add_worker_reports(store, stored, rows, now)
    blocked = blocked_by_letters(store, stored, now)
    fractions = context.data.fractions(stored)
    return [
        {**row, "blocks": blocked.get(row["id"]), "fraction": fractions.get(row["id"])}
        for row in rows
    ]
