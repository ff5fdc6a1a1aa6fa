"""The parts of the pages that come from events and remote control, in place of a job store."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from taskmq.admin.diagnosis import Finding, format_duration
from taskmq.admin.operator_ports import ONLY_IN_BACKEND
from taskmq.admin.worker_findings import worker_rates
from taskmq.records import JobRecord, WorkerRecord
from taskmq.states import JobState
from taskmq.transport.scans import JobScan
from taskmq.web.context import Context
from taskmq.web.monitor import Monitor

__all__ = ["failed_jobs", "failed_total", "findings_of"]


def failed_total(monitor: Monitor) -> int | None:
    """``None`` in place of a zero that some worker may contradict."""
    coverage = monitor.coverage()
    is_complete = coverage.knows_jobs and not coverage.silent_workers
    return monitor.state.failures or (0 if is_complete else None)


def failed_jobs(context: Context, monitor: Monitor, wanted: JobScan) -> list[dict[str, Any]]:
    return [context.data.row(job) for job in monitor.state.scan(wanted).jobs]


def findings_of(
    job: JobRecord, now: float, workers: Sequence[WorkerRecord] = (), *, from_backend: bool
) -> list[Finding]:
    """Explain a job that only events or the result backend know."""
    ago = format_duration(now - (job.finished_at or job.started_at or now))
    due = f"it is delayed for another {format_duration(job.visible_at - now)}"
    held = f"{job.worker} has received it, and has not started it yet"
    waiting = due if job.visible_at > now else held if job.worker else "no worker has received it"
    texts = {
        JobState.QUEUED: waiting,
        JobState.RETRYING: f"an attempt failed, and it will be retried: {waiting}",
        JobState.RUNNING: f"it has been running on {job.worker} for {ago}",
        JobState.SUCCEEDED: f"it succeeded {ago} ago",
        JobState.FAILED: f"it failed {ago} ago; the broker has no copy to replay",
        JobState.REVOKED: f"it was revoked {ago} ago",
        JobState.EXPIRED: f"it expired {ago} ago, before a worker could start it",
        JobState.UNKNOWN: (
            "its end was not reported: its worker stopped, is silent or sends no task events, "
            "or events were lost in an outage"
        ),
    }
    if not from_backend:
        is_due = job.state in (JobState.QUEUED, JobState.RETRYING) and job.visible_at <= now
        holders = [
            each
            for each in (workers if is_due else ())
            if (each.id == job.worker if job.worker else job.queue in each.queues)
        ]
        return [Finding(job.state.value.lower(), texts[job.state]), *worker_rates(job, holders)]
    known = texts[job.state] if job.finished_at else "it has started, and no end is recorded"
    return [Finding(job.state.value.lower(), known), Finding("backend", ONLY_IN_BACKEND)]
