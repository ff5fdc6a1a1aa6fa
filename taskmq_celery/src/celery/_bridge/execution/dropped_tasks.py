"""Report tasks that ended without a run of their own: revoked, expired or lost."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from celery._bridge.engine import engine_for
from celery._bridge.execution.context import Context
from celery._bridge.execution.skipped_jobs import skipped_by
from celery._bridge.results.ancestry import LOST
from celery._bridge.results.meta import (
    FAILURE,
    PENDING,
    RETRY,
    REVOKED,
    SUCCESS,
    ended_metas,
    envelope_of,
    meta_of,
)
from celery._bridge.results.records import records_of
from taskmq import JobState
from taskmq.base.slices import pages_of
from taskmq.records import JobRecord
from taskmq_celery.execution.own_tasks import OWN_TASKS
from taskmq_celery.execution.received_job import ReceivedJob
from taskmq_celery.execution.request_fields import delivery_of
from taskmq_celery.message import ERRBACKS, JOINS, TOMBSTONE
from taskmq_celery.wire.backend_batches import BATCH_SIZE, batched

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


def report_dropped(app: Celery, records: Sequence[JobRecord | None]) -> None:
    """Write revoked, expired and lost tasks to the result backend, for clients that read only the
    backend. Backend errors are logged."""
    lost = [record for record in records if record is not None and record.state in LOST]
    failed = {record.id for record in lost if record.state is JobState.FAILED}
    writes = {record.id: partial(_report_outcome, app, record) for record in lost}
    for task_id in [each for each in writes if each in failed]:
        with _logged(task_id):  # not in a batch, since its error callbacks may read its result
            writes.pop(task_id)()
    _store_each(app, writes)


def _store_each(app: Celery, writes: Mapping[str, Callable[[], object]]) -> None:
    """Call the function of each task id, in batches of the result backend. Errors are logged."""
    for page in pages_of(list(writes), BATCH_SIZE):
        with _logged(*page), batched(app.backend, page):
            for task_id in page:
                with _logged(task_id):
                    writes[task_id]()


@contextmanager
def _logged(*task_ids: str) -> Iterator[None]:
    try:
        yield
    except Exception:
        names = ", ".join(task_ids)
        logger.exception("Cannot store the outcome of task %s in the result backend", names)


def report_skipped(app: Celery, job_ids: Sequence[str]) -> None:
    """Store the failure of each workflow step that these jobs kept from running.

    As in Celery, a link gets no result. A chord body with errbacks gets its own when they run.
    """
    if not getattr(app.backend, "written_by_worker", False):
        return
    ended: dict[str, list[JobRecord]] = {}
    for record in records_of(app, job_ids):
        if record and record.workflow and record.state in LOST:
            ended.setdefault(record.workflow, []).append(record)
    for workflow, lost in ended.items():
        skipped = skipped_by(engine_for(app).transport, workflow, lost)
        jobs = {each.id: job for each in skipped if (job := job_of(app, each)) and _needs_row(job)}
        records = [each for each in skipped if each.id in jobs]
        metas = ended_metas(app, list(jobs), records, known=(*lost, *skipped))
        _store_each(app, {k: partial(_store_skipped, app, jobs[k], metas[k]) for k in metas})


def _needs_row(job: ReceivedJob) -> bool:
    if job.name in OWN_TASKS or job.headers.get("ignore_result"):
        return False
    return not (JOINS in job.headers and ERRBACKS in job.headers) and not job.delivery.deliveries


def _store_skipped(app: Celery, job: ReceivedJob, meta: dict[str, Any]) -> None:
    request = Context({**job.reported_request, "hostname": None, "delivery_info": None})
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

    def mark(task_id: str) -> None:
        if backend.get_state(task_id) == PENDING:
            backend.mark_as_revoked(task_id, "revoked")

    found = zip(task_ids, records_of(app, task_ids), strict=True)
    _store_each(app, {key: partial(mark, key) for key, record in found if record is None})
