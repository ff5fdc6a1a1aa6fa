"""The job search, the page of one job, and the dead letters."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Any

import msgspec

from taskmq.admin.blockers import blocked_by_letters, blockers_of
from taskmq.admin.bulk import fingerprint
from taskmq.admin.diagnosis import Situation, blocking, diagnose
from taskmq.admin.job_output import shown_output
from taskmq.admin.jobs import MAX_TESTED, SearchPage, search, situation_of
from taskmq.admin.step_display import shown_steps
from taskmq.admin.steps import why_not_run_now
from taskmq.errors import TransportUnavailable, UnknownJob
from taskmq.records import JobRecord
from taskmq.states import TERMINAL, JobState
from taskmq.transport.documents import job_logs
from taskmq.transport.rescheduling import why_not_movable
from taskmq.transport.scans import JobScan
from taskmq.web.context import Context, Fields
from taskmq.web.job_data import error_kind
from taskmq.web.job_lists import rows_of
from taskmq.web.job_lookup import find_job
from taskmq.web.job_search import is_task_name, page_of_jobs
from taskmq.web.new_jobs import why_not_run_again
from taskmq.web.state_tabs import state_tabs

from .observed import failed_jobs, findings_of

__all__ = ["dead_letters", "job", "jobs"]

PAGE = 50
MAX_GROUPED_LETTERS = 500
"""Dead letters that one page reads and groups."""
MAX_FINDINGS = 20
STEPS_PER_PAGE = 50


def jobs(context: Context, fields: Fields) -> dict[str, Any]:
    snapshot, page = context.sampler.snapshot(), SearchPage([])
    if job_id := fields.text("id").strip():
        with suppress(UnknownJob):
            page = SearchPage([find_job(context, job_id).job])
    else:
        page = page_of_jobs(context, fields, PAGE)
    tasks = {task for worker in snapshot.workers for task in worker.tasks}
    return {
        "jobs": _rows(context, page.jobs),
        "seen": _seen(page.jobs),
        "cursor": page.cursor,
        "newest_first": page.newest_first,
        "note": page.note,
        "states": state_tabs(context, fields),
        "argument_bound": MAX_TESTED,
        "known_queues": [queue.queue for queue in snapshot.queues],
        "known_tasks": sorted({*tasks, *(each.task for each in page.jobs)}),
    }


def _seen(jobs: list[JobRecord]) -> str:
    return "".join(map(fingerprint, jobs))


def _rows(context: Context, jobs: list[JobRecord]) -> list[dict[str, Any]]:
    """Beside stored jobs, the time of a first event must not pass for the enqueue time."""
    rows, monitor = rows_of(context, jobs), context.sampler.monitor
    if monitor is not None and context.job_monitor is None:
        for job, row in zip(jobs, rows, strict=True):
            if monitor.state.is_first_sighting(job):
                row["enqueued_at"] = None
    return rows


def job(context: Context, fields: Fields) -> dict[str, Any]:
    store, data = context.app.transport, context.data
    result = find_job(context, fields.required("id"))
    found, is_stored = result.job, result.source == "store"
    redaction = data.redaction(found)
    shown = redaction.with_errors()
    now = context.app._runtime.clock.now()
    if is_stored:
        queues = context.sampler.snapshot().queues
        situation = situation_of(store, shown, now, queues, redaction.limit)
        situation = replace(situation, workers=context.sampler.workers(situation.workers))
        findings = diagnose(shown, situation)
    else:
        situation = Situation(now)
        workers = context.sampler.workers(())
        findings = findings_of(shown, now, workers, from_backend=result.source == "backend")
    (row,) = rows_of(context, [found])
    behind = store.get(row["blocks"].ids) if row["blocks"] and row["blocks"].ids else []
    if row["blocks"]:
        findings.append(blocking(row["blocks"]))
    findings = [replace(each, text=redaction.without_secrets(each.text)) for each in findings]
    if len(findings) > MAX_FINDINGS:
        more = f"and {len(findings) - MAX_FINDINGS:,} more"
        findings[MAX_FINDINGS:] = [replace(findings[-1], text=more)]
    steps = situation.steps
    can_wake = is_stored and store.capabilities.steps and found.state not in TERMINAL
    details = ("deliveries", "reclaims", "visible_at", "expires_at", "dead_reason", "revoked_by")
    return {
        "job": {
            **row,
            **{name: getattr(shown, name) for name in (*details, "failure", "history")},
            **data.arguments(found),
            "result": data.result(found),
            "progress": data.progress(found),
            "log": data.log(found),
            "output": shown_output(store, found.id, redaction) if is_stored else None,
            "steps": shown_steps(
                found, steps, redaction, STEPS_PER_PAGE, fields.number("steps_before")
            ),
            "finished": found.state in TERMINAL,
            "from_events": result.source == "events",
            "from_backend": result.source == "backend",
        },
        "findings": findings,
        "seen": fingerprint(found),
        "can_edit": is_stored and (found.state is JobState.FAILED or row["status"] == "parked"),
        "blockers": rows_of(context, blockers_of(store, found)),
        "blocked": [data.row(each) for each in behind if each is not None],
        "can_signal": can_wake and not steps.are_hidden,
        "can_run_now": can_wake and not why_not_run_now(found, steps, now),
        "can_reschedule": is_stored and not why_not_movable(found, now),
        "not_run_again": why_not_run_again(found),
        "can_keep_logs": job_logs.can_keep(store),
        "keeps_logs": context.app.config.job_logs
        or any(worker.meta.get("job_logs") for worker in context.sampler.snapshot().workers),
    }


def dead_letters(context: Context, fields: Fields) -> dict[str, Any]:
    task, error = fields.text("task").strip() or None, fields.text("error").strip()
    is_name = task is not None and not context.sampler.broker_error and is_task_name(context, task)
    wanted = JobScan(
        state=JobState.FAILED,
        queue=fields.text("queue").strip() or None,
        task=task if is_name else None,
        task_part=None if is_name else task,
        limit=MAX_GROUPED_LETTERS,
    )
    monitor = context.job_monitor
    read = _read_letters(context, wanted, error, fields.text("cursor"))
    page = read or SearchPage([])
    latest = msgspec.structs.replace(wanted, limit=PAGE)
    letters = sorted(page.jobs, key=_failed_at, reverse=True)
    listed = letters[: MAX_GROUPED_LETTERS if error else PAGE]
    groups: dict[tuple[str, str], list[JobRecord]] = {}
    for letter in letters:
        groups.setdefault((letter.task, error_kind(letter)), []).append(letter)
    blocked = blocked_by_letters(context.app.transport, letters, context.app._runtime.clock.now())
    return {
        "groups": [
            {
                "task": task,
                "error": kind,
                "count": len(each),
                "blocked": sum(blocked[one.id].count for one in each if one.id in blocked),
                "first_seen": each[-1].finished_at,
                "last_seen": each[0].finished_at,
                "latest": context.data.row(each[0]),
            }
            for (task, kind), each in groups.items()
        ],
        "jobs": [
            {**context.data.row(letter), "blocks": blocked.get(letter.id)} for letter in listed
        ],
        "seen": _seen(listed),
        "known_queues": sorted(context.queues()),
        "are_blocked_counted": all(each.is_complete for each in blocked.values()),
        "grouped": None if read is None else len(letters),
        "failed": None if monitor is None else failed_jobs(context, monitor, latest),
        "cursor": page.cursor,
    }


def _read_letters(context: Context, wanted: JobScan, error: str, cursor: str) -> SearchPage | None:
    """``None`` if a broker without a store is unreachable: the page still has its events."""
    if context.sampler.broker_error:
        return None
    accept = (lambda letter: error_kind(letter) == error) if error else None
    try:
        return search(context.app.transport, wanted, cursor, accept)
    except TransportUnavailable:
        if context.job_monitor is None:
            raise
        return None


def _failed_at(letter: JobRecord) -> float:
    return letter.finished_at or 0.0
