"""Look up and delete the engine's records of Celery tasks."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from kombu.exceptions import OperationalError

from celery._bridge.engine import engine_for, translated
from celery._bridge.results.meta import SUCCESS, ended_metas, envelope_of, meta_of
from taskmq import ConfigError, JobState
from taskmq.errors import TransportError
from taskmq.records import JobRecord
from taskmq.states import TERMINAL
from taskmq.transport.job_states import states_of
from taskmq_celery.message import MESSAGE

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = [
    "are_held",
    "ended_among",
    "ended_jobs",
    "ended_without_values",
    "forget",
    "is_known",
    "meta",
    "records_of",
    "state_without_value",
]

logger = logging.getLogger("taskmq_celery.results.records")


def meta(app: Celery, task_id: str) -> dict[str, Any]:
    """The result record of a task, as it is now."""
    with translated():
        engine = engine_for(app)
        return meta_of(app, engine, task_id, engine._runtime.job_store.get([task_id])[0])


def ended_among(app: Celery, task_ids: Sequence[str]) -> dict[str, dict[str, Any]]:
    """The records of the tasks that have ended."""
    return ended_metas(app, task_ids, records_of(app, task_ids))


def ended_jobs(app: Celery, task_ids: Sequence[str]) -> dict[str, dict[str, Any] | None]:
    """`ended_among`, but it raises for an outage, and reads only the state of an unfinished job.
    It also has ``None`` for each task whose outcome the engine will not provide."""
    with translated():
        store = engine_for(app)._runtime.job_store
        pairs = zip(task_ids, states_of(store, task_ids), strict=True)
        ended = [task_id for task_id, job in pairs if job is None or job.state in TERMINAL]
        metas = ended_metas(app, ended, store.get(ended)) if ended else {}
    return {task_id: metas.get(task_id) for task_id in ended}


def ended_without_values(app: Celery, task_ids: Sequence[str]) -> dict[str, dict[str, Any] | None]:
    """`ended_among`, with ``None`` for each success, whose result is not fetched."""
    with translated():
        records = states_of(engine_for(app)._runtime.job_store, task_ids)
        found: dict[str, dict[str, Any] | None] = {**ended_metas(app, task_ids, records)}
    unsure = []
    for task_id, record in zip(task_ids, records, strict=True):
        if record is not None and record.state is JobState.SUCCEEDED:
            found[task_id] = None
            if _may_be_ignored(app, record):
                del found[task_id]
                unsure.append(task_id)
    return found | ended_among(app, unsure) if unsure else found


def state_without_value(app: Celery, task_id: str) -> str | None:
    """The state of a task that is unfinished or has succeeded, if that needs no result."""
    with translated():
        engine = engine_for(app)
        (record,) = states_of(engine._runtime.job_store, [task_id])
    if record is None or record.state not in TERMINAL:
        return str(meta_of(app, engine, task_id, record)["status"])
    is_success = record.state is JobState.SUCCEEDED and not _may_be_ignored(app, record)
    return SUCCESS if is_success else None


def _may_be_ignored(app: Celery, record: JobRecord) -> bool:
    """Whether only its result tells if the worker has ignored it, which leaves it pending."""
    task = app._tasks.get(record.task)
    return record.workflow is None and (task is None or bool(task.ignore_result))


def is_known(app: Celery, task_id: str) -> bool:
    """Whether the engine has a record of a task."""
    return _found(app, task_id) is not None


def are_held(app: Celery, task_ids: Sequence[Any]) -> bool:
    """Whether each of these tasks will end in the engine, so that it is safe to wait there.

    A job that came in a message may go back to the broker's queue, and end on a Celery worker.
    """
    return all(
        record is not None and (record.state in TERMINAL or not _is_message(record))
        for record in records_of(app, task_ids)
    )


def _is_message(record: JobRecord) -> bool:
    envelope = envelope_of(record)
    return envelope is not None and MESSAGE in envelope.headers


def _found(app: Celery, task_id: Any) -> JobRecord | None:
    return records_of(app, [task_id])[0]


def records_of(app: Celery, task_ids: Sequence[Any]) -> Sequence[JobRecord | None]:
    """The engine's records, where they are optional: an application may read results while the
    broker is unavailable, or with a broker that the engine does not support."""
    nothing = [None] * len(task_ids)
    if not all(isinstance(each, str) for each in task_ids):
        return nothing
    if app._engine is None and not app.conf.broker_url:
        return nothing
    try:
        with translated():
            return engine_for(app)._runtime.job_store.get(task_ids)
    except (ConfigError, OperationalError, TransportError) as error:
        logger.debug("Cannot look up tasks %s in the engine: %r", task_ids, error)
        return nothing


def forget(app: Celery, task_ids: Sequence[str]) -> None:
    """Delete finished tasks and their results, in any final state."""
    with translated():
        transport = engine_for(app).transport
        if transport.forget(task_ids) < len(task_ids):
            transport.bury(task_ids)
        if engine_for(app).config.job_logs:
            from taskmq.transport.documents import job_logs  # imported only if configured

            job_logs.delete_orphans(transport, task_ids)
