"""Report tasks that ended without a run of their own: revoked, expired or lost."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from celery._bridge.engine import engine_for
from celery._bridge.execution.context import Context
from celery._bridge.results.meta import (
    FAILURE,
    LOST,
    PENDING,
    RETRY,
    REVOKED,
    SUCCESS,
    envelope_of,
    meta_of,
)
from celery._bridge.results.records import records_of
from taskmq import JobState
from taskmq.records import JobFilter, JobRecord
from taskmq_celery.execution.own_tasks import OWN_TASKS
from taskmq_celery.execution.received_job import ReceivedJob
from taskmq_celery.execution.request_fields import delivery_of
from taskmq_celery.message import ERRBACKS, JOINS, LINKS, TOMBSTONE
from taskmq_celery.wire.job_pages import pages

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["job_of", "report_dropped", "report_skipped", "report_unknown_revoked"]

logger = logging.getLogger("taskmq_celery.execution.dropped_tasks")


def job_of(app: Celery, record: JobRecord | None) -> ReceivedJob | None:
    """The task of a record, if it has a readable one."""
    envelope = None if record is None else envelope_of(record)
    if record is None or envelope is None or record.task == TOMBSTONE:
        return None
    return ReceivedJob(engine_for(app), delivery_of(record), envelope, record.worker or "")


def report_dropped(app: Celery, task_ids: Sequence[str]) -> None:
    """Write revoked, expired and lost tasks to the result backend, for clients that read only the
    backend. Backend errors are logged."""
    for record in records_of(app, task_ids):
        if record is not None and record.state in LOST:
            try:
                _report_outcome(app, record)
            except Exception:
                logger.exception(
                    "Cannot store the outcome of task %s in the result backend", record.id
                )


def report_skipped(app: Celery, job_ids: Sequence[str]) -> None:
    """Store the failure of each workflow step that these jobs kept from running.

    As in Celery, a link gets no result. A chord body with errbacks gets its own when they run.
    """
    if not getattr(app.backend, "written_by_worker", False):
        return
    engine = engine_for(app)
    ended = [
        item for item in records_of(app, job_ids) if item and item.workflow and item.state in LOST
    ]
    for workflow in {record.workflow for record in ended}:
        since = min(item.finished_at or 0.0 for item in ended if item.workflow == workflow)
        found = pages(engine.transport, JobFilter(workflow=workflow, states=(JobState.SKIPPED,)))
        skipped = [record for record in found if (record.finished_at or 0.0) >= since]
        jobs = {item.id: job for item in (*ended, *skipped) if (job := job_of(app, item))}
        links = {link for job in jobs.values() for link in job.headers.get(LINKS, ((), ()))[1]}
        for record in skipped:
            job = jobs.get(record.id)
            if job is not None and record.id not in links and _needs_row(job):
                _store_skipped(app, job, meta_of(app, engine, record.id, record))


def _needs_row(job: ReceivedJob) -> bool:
    if job.name in OWN_TASKS or job.headers.get("ignore_result"):
        return False
    return not (JOINS in job.headers and ERRBACKS in job.headers) and not job.delivery.deliveries


def _store_skipped(app: Celery, job: ReceivedJob, meta: dict[str, Any]) -> None:
    if meta["status"] != PENDING:
        fields = {**job.reported_request, "hostname": None, "delivery_info": None}
        request = Context(fields)
        app.backend.store_result(
            job.id, meta["result"], meta["status"], meta["traceback"], request=request
        )


def _report_outcome(app: Celery, record: JobRecord) -> None:
    engine, job = engine_for(app), job_of(app, record)
    meta = meta_of(app, engine, record.id, record)
    state, error = meta["status"], meta["result"]
    if state == PENDING:
        return
    if job is not None:
        from celery.worker.task_reporting import report_unfinished

        report_unfinished(app, job.reported_request, state, error)
    elif getattr(app.backend, "written_by_worker", False):
        if state == REVOKED:
            stored = app.backend.get_state(record.id)
            is_started = not record.deliveries and stored not in (PENDING, RETRY)
            if is_started or stored in (SUCCESS, FAILURE):
                return  # a Celery worker runs it, or has finished it
        app.backend.store_result(record.id, error, state, traceback=meta["traceback"])


def report_unknown_revoked(app: Celery, task_ids: Sequence[str]) -> None:
    """Mark tasks that the store does not know as revoked in the result backend, since they may
    still arrive. A task that already has a state keeps it."""
    backend = app.backend
    if not getattr(backend, "written_by_worker", False):
        return
    for task_id, record in zip(task_ids, records_of(app, task_ids), strict=True):
        if record is not None:
            continue
        try:
            if backend.get_state(task_id) == PENDING:
                backend.mark_as_revoked(task_id, "revoked")
        except Exception:
            logger.exception("Cannot store the outcome of task %s in the result backend", task_id)
