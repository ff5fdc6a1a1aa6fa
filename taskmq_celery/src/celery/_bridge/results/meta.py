"""Convert a job record of the engine into Celery's result metadata.

The metadata is a dict with ``status``, ``result``, ``traceback``, ``date_done`` and so on. A job
that was skipped gets the error of the upstream job that failed.
"""

from __future__ import annotations

import datetime
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from billiard.exceptions import WorkerLostError

from celery._bridge.engine import engine_for, translated
from celery._bridge.results.ancestry import Ancestry
from celery._bridge.results.exceptions import failure_fields
from celery.exceptions import ChordError, NotRegistered, TaskError, TaskRevokedError
from taskmq import JobState
from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq.errors import MessageError
from taskmq.jobs.envelope import Envelope, load
from taskmq.records import JobRecord
from taskmq.states import TERMINAL
from taskmq.transport.documents.workflow_plans import COLLECT
from taskmq_celery.codec import IGNORED, StoredResult
from taskmq_celery.execution.worker_lost import worker_lost_message
from taskmq_celery.message import EDITED, JOIN_MEMBER, JOIN_NESTED, JOIN_SINGLE, NO_JOB_ID

if TYPE_CHECKING:
    from celery._bridge.engine_app import CeleryEngine
    from celery.app.base import Celery

__all__ = [
    "FAILURE",
    "PENDING",
    "RETRY",
    "REVOKED",
    "SUCCESS",
    "ended_metas",
    "envelope_of",
    "meta_of",
    "upstream_error",
]

PENDING, STARTED, RETRY = "PENDING", "STARTED", "RETRY"
SUCCESS, FAILURE, REVOKED = "SUCCESS", "FAILURE", "REVOKED"

REJECT_TYPE = "celery.exceptions.Reject"
"""The failure type that is stored when a task requeues itself."""

MAX_ANCESTORS = 10_000


def ended_metas(
    app: Celery,
    task_ids: Sequence[str],
    records: Sequence[JobRecord | None],
    known: Sequence[JobRecord] = (),
) -> dict[str, dict[str, Any]]:
    """By task id, the metadata of those records that have a final state in Celery.
    ``known`` are ancestors that need not be read again."""
    ended = {
        task_id: record
        for task_id, record in zip(task_ids, records, strict=True)
        if record is not None and record.state in TERMINAL
    }
    if not ended:
        return {}
    engine = engine_for(app)
    ancestry = Ancestry(engine.transport, (*known, *ended.values()))
    metas = {key: meta_of(app, engine, key, record, ancestry) for key, record in ended.items()}
    return {task_id: meta for task_id, meta in metas.items() if meta["status"] != PENDING}


def meta_of(
    app: Celery,
    engine: CeleryEngine,
    task_id: str,
    record: JobRecord | None,
    ancestry: Ancestry | None = None,
) -> dict[str, Any]:
    """Give the records of one batch the same ``ancestry``."""
    found: dict[str, Any] = {
        "task_id": task_id,
        "status": PENDING,
        "result": None,
        "traceback": None,
        "children": None,
        "date_done": None,
    }
    if record is None:
        return found
    found |= {
        "name": record.task,
        "queue": record.queue,
        "worker": record.worker,
        "retries": record.attempt - 1,
        "parent_id": None,
    }
    if record.finished_at is not None:
        found["date_done"] = datetime.datetime.fromtimestamp(
            record.finished_at, datetime.timezone.utc
        )
    state = record.state
    if record.result == IGNORED or record.revoked_by == EDITED:
        return found
    if state is JobState.SUCCEEDED:
        stored = (
            StoredResult(None, []) if record.result is None else engine.stored_result(record.result)
        )
        return {**found, "status": SUCCESS, "result": stored.value, "children": stored.children}
    if state is JobState.FAILED:
        is_rejected = record.failure is not None and record.failure.type == REJECT_TYPE
        if is_rejected and follows_5_6(app.conf, Choice.REJECTED_TASKS):
            return found
        return {**found, "status": FAILURE, **_failure(app, record)}
    if state in (JobState.REVOKED, JobState.EXPIRED):
        return {**found, **_revoked(state)}
    if state is JobState.SKIPPED:
        return {**found, **_skipped(app, ancestry or Ancestry(engine.transport), record)}
    return {**found, **_unfinished(app, record)}


def _failure(app: Celery, record: JobRecord) -> dict[str, Any]:
    failure = record.failure
    is_described = failure is not None and failure.type.endswith(".WorkerLostError")
    if record.dead_reason == "worker_lost" and not is_described:
        deaths = [each.detail for each in record.history if each.event == "nack" and each.detail]
        detail = deaths[-1] if deaths else f"it was delivered {record.deliveries} times"
        error: BaseException = WorkerLostError(f"{worker_lost_message(detail)} Job: {record.id}.")
        return {"result": error, "traceback": failure.traceback if failure else None}
    if record.dead_reason == "unknown_task":
        return {"result": NotRegistered(record.task), "traceback": None}
    if failure is None:
        reason = record.dead_reason or "failed"
        return {"result": TaskError(reason), "traceback": None}
    return failure_fields(app.conf, failure)


def _revoked(state: JobState) -> dict[str, Any]:
    word = "expired" if state is JobState.EXPIRED else "revoked"
    return {"status": REVOKED, "result": TaskRevokedError(word)}


def _skipped(app: Celery, ancestry: Ancestry, record: JobRecord) -> dict[str, Any]:
    """The metadata of a skipped job, as in Celery.

    A task after a failed task has that error, a task after a failed group has a `ChordError`, and a
    replaced task has its replacement's error. After a group that never started, it has the error of
    the task before the group. After an ignored task it stays pending.
    """
    current, passed = ancestry.shortcuts.get(record.id, record), list[str]()
    while current is not None and current.state is JobState.SKIPPED:
        if current.delegated_to == NO_JOB_ID:
            return {"status": PENDING}
        if len(passed) >= MAX_ANCESTORS:
            break
        joins, before_group, first = ancestry.blockers(current)
        blocker = ancestry.first_lost([before_group]) if before_group else None
        if blocker is None and first is not None and joins in (JOIN_SINGLE, JOIN_NESTED):
            ancestry.shortcuts.update(dict.fromkeys(passed, current))
            error = _upstream_error(app, ancestry, first, joins)
            return {"status": PENDING if error is None else FAILURE, "result": error}
        passed.append(current.id)
        current = blocker or first
        current = current and ancestry.shortcuts.get(current.id, current)
    ancestry.shortcuts.update(dict.fromkeys(passed, current))
    if current is not None and current.revoked_by == EDITED:
        return {"status": PENDING}
    if current is not None and current.state is JobState.FAILED:
        return {"status": FAILURE, **_failure(app, current)}
    if current is not None and current.state in (JobState.REVOKED, JobState.EXPIRED):
        return _revoked(current.state)
    return {
        "status": FAILURE,
        "result": TaskError("never ran: an upstream task did not succeed"),
    }


def envelope_of(record: JobRecord) -> Envelope | None:
    try:
        return load(record.envelope)
    except MessageError:  # stored by something else
        return None


def _upstream_error(
    app: Celery, ancestry: Ancestry, lost: JobRecord, joins: int
) -> BaseException | None:
    culprit, is_group_member = lost, False
    for _ in range(MAX_ANCESTORS):
        if culprit.task != COLLECT and culprit.state is not JobState.SKIPPED:
            break
        culprit_joins, _before, blocker = ancestry.blockers(culprit)
        if blocker is None:
            break
        if culprit.task == COLLECT or culprit_joins == JOIN_MEMBER:
            is_group_member = culprit_joins == JOIN_MEMBER and culprit.task != COLLECT
            culprit = blocker  # that job only forwards results, or was skipped itself
            continue
        first = _start_of(ancestry, culprit)
        if first is None:
            break
        culprit = first
    meta = meta_of(app, engine_for(app), culprit.id, culprit, ancestry)
    error: BaseException = meta["result"]
    if meta["status"] == PENDING:
        return None
    if joins == JOIN_MEMBER or (joins == JOIN_NESTED and _never_started(ancestry, lost)):
        return error
    if is_group_member and culprit.state is JobState.SKIPPED:
        return error  # the earlier group did not start either
    return ChordError(f"Dependency {culprit.id} raised {error!r}")


def _start_of(ancestry: Ancestry, record: JobRecord) -> JobRecord | None:
    """The first task of a chain in a header, given its last, if an earlier group blocked the
    header."""
    for _ in range(MAX_ANCESTORS):
        joins, _before, lost = ancestry.blockers(record)
        if joins == JOIN_MEMBER:
            return record
        if joins or lost is None or lost.state is not JobState.SKIPPED:
            return None
        record = lost
    return None


def _never_started(ancestry: Ancestry, record: JobRecord) -> bool:
    """Whether a task of a header did not run because of a group before that header."""
    for _ in range(MAX_ANCESTORS):
        if record.state is not JobState.SKIPPED:
            return False
        joins, _before, lost = ancestry.blockers(record)
        if joins == JOIN_MEMBER or lost is None:
            return joins == JOIN_MEMBER
        record = lost
    return False


def upstream_error(app: Celery, jobs: Sequence[str], joins: int) -> BaseException | None:
    """The error for a task after a group that lost these jobs; ``None`` if all were merely
    ignored."""
    with translated():
        ancestry = Ancestry(engine_for(app).transport)
        lost = ancestry.first_lost(jobs)
        if lost is None:
            return ChordError("a task of the group no longer exists")
        return _upstream_error(app, ancestry, lost, joins)


def _unfinished(app: Celery, record: JobRecord) -> dict[str, Any]:
    failure = record.failure
    if record.state is JobState.RUNNING and _tracks_start(app, record.task):
        return {"status": STARTED, "result": {"hostname": record.worker}}
    if failure is not None and failure.type == REJECT_TYPE:
        return {"status": PENDING}
    if failure is not None and (record.state is JobState.RETRYING or record.attempt > 1):
        return {"status": RETRY, **failure_fields(app.conf, failure)}
    return {"status": PENDING}


def _tracks_start(app: Celery, name: str) -> bool:
    task = app._tasks.get(name)
    tracked = None if task is None else getattr(task, "track_started", None)
    return bool(app.conf.task_track_started if tracked is None else tracked)
