"""The parts of the pages that come from events and remote control, in place of a job store."""

from __future__ import annotations

from typing import Any

from msgspec.structs import asdict

from taskmq.admin.diagnosis import Finding, format_duration
from taskmq.admin.operator_ports import ONLY_IN_BACKEND
from taskmq.records import JobRecord
from taskmq.states import JobState
from taskmq.transport.scans import JobScan
from taskmq.web.context import Context
from taskmq.web.monitor import Monitor
from taskmq.web.sampler import Snapshot

__all__ = [
    "correct_queue_rows",
    "failed_jobs",
    "findings_of",
    "totals",
    "worker_rows",
]

MAX_JOBS_PER_WORKER = 100
WORKER_FIELDS = ("id", "pool", "concurrency", "queues", "running", "processed", "pid")
WORKER_TIMES = ("started_at", "heartbeat_at", "heartbeat_interval")
STORE_COUNTS = ("running", "delayed", "scheduled", "waiting", "parked", "suspended", "held")


def worker_rows(monitor: Monitor, now: float) -> list[dict[str, Any]]:
    """``None`` marks what a worker has not reported."""
    running: dict[str | None, list[dict[str, Any]]] = {}
    for job in monitor.state.running():
        brief = {"id": job.id, "task": job.task, "queue": job.queue, "started_at": job.started_at}
        running.setdefault(job.worker, []).append(brief)
    rows = []
    for worker in monitor.state.workers():
        known = asdict(worker)
        row: dict[str, Any] = {name: known[name] for name in (*WORKER_FIELDS, *WORKER_TIMES)}
        jobs, is_listed = running.get(worker.id, []), worker.lists_jobs or worker.sends_job_events
        row["jobs"] = jobs[:MAX_JOBS_PER_WORKER] if is_listed else None
        if worker.lists_jobs and worker.sends_job_events:
            row["running"] = len(jobs)  # more recent than the heartbeat
        if worker.is_silent(now) and not jobs:
            row.update(running=None, jobs=None)
        rows.append({**row, "stale": worker.is_stale(now), "registered": False})
    return rows


def totals(monitor: Monitor, now: float) -> dict[str, int | None]:
    """The overview's counts. A sum is unknown if one of its parts is."""
    coverage = monitor.coverage()
    live = [row for row in worker_rows(monitor, now) if not row["stale"]]

    def total(name: str) -> int | None:
        values = [row[name] for row in live]
        return sum(values) if coverage.knows_workers and None not in values else None

    is_complete = coverage.knows_jobs and not coverage.silent_workers
    return {
        "workers": len(live) if coverage.knows_workers else None,
        "running": total("running"),
        "slots": total("concurrency"),
        "failed": monitor.state.failures or (0 if is_complete else None),
    }


def correct_queue_rows(
    monitor: Monitor, rows: list[dict[str, Any]], snapshot: Snapshot, now: float
) -> None:
    """Replace each unknown count by ``None``."""
    live = [worker for worker in monitor.state.workers() if not worker.is_stale(now)]
    is_known = monitor.coverage().knows_workers and all(w.queues is not None for w in live)
    for row in rows:
        count = sum(row["queue"] in (worker.queues or ()) for worker in live)
        row.update(dict.fromkeys(STORE_COUNTS), workers=count or (0 if is_known else None))
        if not snapshot.has_depths:
            row.update(ready=None, dead=None)


def failed_jobs(context: Context, monitor: Monitor, wanted: JobScan) -> list[dict[str, Any]]:
    return [context.data.row(job) for job in monitor.state.scan(wanted).jobs]


def findings_of(job: JobRecord, now: float, *, from_backend: bool) -> list[Finding]:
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
        return [Finding(job.state.value.lower(), texts[job.state])]
    known = texts[job.state] if job.finished_at else "it has started, and no end is recorded"
    return [Finding(job.state.value.lower(), known), Finding("backend", ONLY_IN_BACKEND)]
