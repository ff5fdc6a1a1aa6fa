"""Convert a job record of the engine into Celery's result metadata.

The metadata is a dict with ``status``, ``result``, ``traceback``, ``date_done`` and so on. A job
that was skipped gets the error of the upstream job that failed.
"""

from __future__ import annotations

import datetime
import math
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from billiard.exceptions import WorkerLostError

from _taskmq_releases import Choice, follows_5_6
from celery._bridge.engine import engine_for, translated
from celery._bridge.results.exceptions import failure_fields
from celery.exceptions import ChordError, NotRegistered, TaskError, TaskRevokedError
from taskmq import JobState
from taskmq.envelope import Envelope, load
from taskmq.errors import MessageError
from taskmq.execution.builtin_tasks import COLLECT
from taskmq.records import JobFilter, JobRecord
from taskmq.states import TERMINAL
from taskmq_celery.codec import IGNORED, StoredResult
from taskmq_celery.execution.worker_lost import worker_lost_message
from taskmq_celery.message import (
    EDITED,
    GROUP_PREDECESSOR,
    JOIN_MEMBER,
    JOIN_NESTED,
    JOIN_SINGLE,
    JOINS,
    NO_JOB_ID,
)

if TYPE_CHECKING:
    from celery._bridge.engine_app import CeleryEngine
    from celery.app.base import Celery

__all__ = [
    "FAILURE",
    "LOST",
    "PENDING",
    "RETRY",
    "REVOKED",
    "SUCCESS",
    "envelope_of",
    "meta_of",
    "upstream_error",
]

PENDING, STARTED, RETRY = "PENDING", "STARTED", "RETRY"
SUCCESS, FAILURE, REVOKED = "SUCCESS", "FAILURE", "REVOKED"

REJECT_TYPE = "celery.exceptions.Reject"
"""The failure type that is stored when a task requeues itself."""

LOST = frozenset(TERMINAL) - {JobState.SUCCEEDED}
MAX_ANCESTORS = 10_000


def meta_of(
    app: Celery, engine: CeleryEngine, task_id: str, record: JobRecord | None
) -> dict[str, Any]:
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
        return {**found, **_skipped(app, engine, record)}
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


def _skipped(app: Celery, engine: CeleryEngine, record: JobRecord) -> dict[str, Any]:
    """The metadata of a skipped job, as in Celery.

    A task after a failed task has that error, a task after a failed group has a `ChordError`, and a
    replaced task has its replacement's error. After a group that never started, it has the error of
    the task before the group. After an ignored task it stays pending.
    """
    current: JobRecord | None = record
    for _ in range(MAX_ANCESTORS):
        if current is None or current.state is not JobState.SKIPPED:
            break
        if current.delegated_to == NO_JOB_ID:
            return {"status": PENDING}
        blocker = _failed_before_group(engine, current)
        if blocker is not None:
            current = blocker
            continue
        joins, lost = _lost(engine, current)
        if joins in (JOIN_SINGLE, JOIN_NESTED) and lost:
            error = _upstream_error(app, engine, lost, joins)
            return {"status": PENDING if error is None else FAILURE, "result": error}
        current = lost[0] if lost else None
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


def _failed_before_group(engine: CeleryEngine, record: JobRecord) -> JobRecord | None:
    """The job that prevented the preceding group from starting, if any."""
    envelope = envelope_of(record)
    blocker = None if envelope is None else envelope.headers.get(GROUP_PREDECESSOR)
    return next(iter(_failures_first(engine.transport.get([blocker]))), None) if blocker else None


def envelope_of(record: JobRecord) -> Envelope | None:
    try:
        return load(record.envelope)
    except MessageError:  # stored by something else
        return None


def _lost(engine: CeleryEngine, record: JobRecord) -> tuple[int, list[JobRecord]]:
    """How the job waits for a group, if it does, and the jobs that blocked it, root causes
    first."""
    joins, names = 0, []
    if record.delegated_to is not None:
        names = [record.delegated_to]
    else:
        envelope = envelope_of(record)
        if envelope is None:
            return 0, []
        joins = envelope.headers.get(JOINS, 0)
        names = [item.job for item in envelope.after]
    lost = _failures_first(engine.transport.get(names))
    if joins and not lost and record.workflow is not None:
        # It was added to the group later, so only the workflow lists it.
        wanted = JobFilter(workflow=record.workflow, states=(JobState.FAILED,), limit=1)
        lost = engine.transport.find(wanted)
    return joins, lost


def _failures_first(records: Sequence[JobRecord | None]) -> list[JobRecord]:
    """The jobs that did not succeed: failed ones before skipped ones, each earliest first."""
    lost = [item for item in records if item is not None and item.state in LOST]
    return sorted(
        lost, key=lambda item: (item.state is not JobState.FAILED, item.finished_at or math.inf)
    )


def _upstream_error(
    app: Celery, engine: CeleryEngine, lost: Sequence[JobRecord], joins: int
) -> BaseException | None:
    culprit, is_group_member = lost[0], False
    for _ in range(MAX_ANCESTORS):
        if culprit.task != COLLECT and culprit.state is not JobState.SKIPPED:
            break
        culprit_joins, blockers = _lost(engine, culprit)
        if not blockers:
            break
        if culprit.task == COLLECT or culprit_joins == JOIN_MEMBER:
            is_group_member = culprit_joins == JOIN_MEMBER and culprit.task != COLLECT
            culprit = blockers[0]  # that job only forwards results, or was skipped itself
            continue
        first = _start_of(engine, culprit)
        if first is None:
            break
        culprit = first
    meta = meta_of(app, engine, culprit.id, culprit)
    error: BaseException = meta["result"]
    if meta["status"] == PENDING:
        return None
    if joins == JOIN_MEMBER or (joins == JOIN_NESTED and _never_started(engine, lost[0])):
        return error
    if is_group_member and culprit.state is JobState.SKIPPED:
        return error  # the earlier group did not start either
    return ChordError(f"Dependency {culprit.id} raised {error!r}")


def _start_of(engine: CeleryEngine, record: JobRecord) -> JobRecord | None:
    """The first task of a chain in a header, given its last, if an earlier group blocked the
    header."""
    for _ in range(MAX_ANCESTORS):
        joins, lost = _lost(engine, record)
        if joins == JOIN_MEMBER:
            return record
        if joins or not lost or lost[0].state is not JobState.SKIPPED:
            return None
        record = lost[0]
    return None


def _never_started(engine: CeleryEngine, record: JobRecord) -> bool:
    """Whether a task of a header did not run because of a group before that header."""
    for _ in range(MAX_ANCESTORS):
        if record.state is not JobState.SKIPPED:
            return False
        joins, lost = _lost(engine, record)
        if joins == JOIN_MEMBER or not lost:
            return joins == JOIN_MEMBER
        record = lost[0]
    return False


def upstream_error(app: Celery, jobs: Sequence[str], joins: int) -> BaseException | None:
    """The error for a task after a group that lost these jobs; ``None`` if all were merely
    ignored."""
    with translated():
        engine = engine_for(app)
        lost = _failures_first(engine.transport.get(jobs))
        if not lost:
            return ChordError("a task of the group no longer exists")
        return _upstream_error(app, engine, lost, joins)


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
