"""Look up and delete the engine's records of Celery tasks."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from kombu.exceptions import OperationalError

from celery._bridge.engine import engine_for, translated
from celery._bridge.results.meta import PENDING, envelope_of, meta_of
from taskmq import ConfigError
from taskmq.errors import TransportError
from taskmq.records import JobRecord
from taskmq.states import TERMINAL
from taskmq_celery.message import MESSAGE

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["are_held", "ended_among", "forget", "is_known", "meta", "records_of"]

logger = logging.getLogger("taskmq_celery.results.records")


def meta(app: Celery, task_id: str) -> dict[str, Any]:
    """The result record of a task, as it is now."""
    with translated():
        engine = engine_for(app)
        return meta_of(app, engine, task_id, engine.job_store.get([task_id])[0])


def ended_among(app: Celery, task_ids: Sequence[str]) -> dict[str, dict[str, Any]]:
    """The records of the tasks that have ended."""
    metas = {
        task_id: meta_of(app, engine_for(app), task_id, record)
        for task_id, record in zip(task_ids, records_of(app, task_ids), strict=True)
        if record is not None and record.state in TERMINAL
    }
    return {task_id: meta for task_id, meta in metas.items() if meta["status"] != PENDING}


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
            return engine_for(app).job_store.get(task_ids)
    except (ConfigError, OperationalError, TransportError) as error:
        logger.debug("Cannot look up tasks %s in the engine: %r", task_ids, error)
        return nothing


def forget(app: Celery, task_id: str) -> None:
    """Delete a finished task and its result, in any final state."""
    with translated():
        transport = engine_for(app).transport
        if not transport.forget([task_id]):
            transport.bury([task_id])
        if engine_for(app).config.job_logs:
            from taskmq.model import job_logs  # imported only if configured

            job_logs.delete_orphans(transport, [task_id])
