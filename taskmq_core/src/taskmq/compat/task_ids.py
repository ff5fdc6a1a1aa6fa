"""Submit a job under an id that an earlier job may have had."""

from __future__ import annotations

from typing import TypeVar

from taskmq import Result
from taskmq.call import Call
from taskmq.errors import IdempotencyConflict
from taskmq.frontend.admin import bury_with_logs
from taskmq.transport.documents import progress

__all__ = ["celery_submit", "delete_finished"]

R = TypeVar("R")


def celery_submit(call: Call[R], *, task_id: str | None) -> Result[R]:
    """Submit a call that always runs, as ``apply_async(task_id=...)`` does. A native call is
    refused if its id exists.

    A finished job with that id is replaced, also a dead letter. While it is unfinished, the call
    gets a new id.

    >>> celery_submit(export.call(7), task_id="export-7")
    """
    if not task_id:
        return call.submit()
    named = call.options(id=str(task_id))
    app = call.task._taskmq_app()
    if app._runtime.front_end.signal_transaction() is not None:  # no answer before the commit
        earlier = app.result(str(task_id))
        return (named if earlier.record is None or delete_finished(earlier) else call).submit()
    result = _new_job(named)
    if result is None and delete_finished(app.result(str(task_id))):
        result = _new_job(named)
    return call.submit() if result is None else result


def _new_job(call: Call[R]) -> Result[R] | None:
    """``None`` if the call's id is taken."""
    try:
        result = call.submit()
    except IdempotencyConflict as conflict:
        if conflict.key != call.with_.id:
            raise
        return None
    return result if result.created else None


def delete_finished(result: Result[R]) -> bool:
    """Like `Result.forget`, but it also deletes a dead letter: to Celery, a failure is a result."""
    forgotten = result.forget()  # A converted app's handle also says true for a dead letter.
    record, store = result.record, result.app._runtime.job_store
    if record is None or record.dead_reason is None or not bury_with_logs(store, [result.id]):
        return forgotten
    progress.delete(store, result.id)
    return True
