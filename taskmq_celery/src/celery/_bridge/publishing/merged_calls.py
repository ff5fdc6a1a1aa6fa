"""Keep a unique call from being merged into a task whose result is already visible.

A worker writes the result backend before it settles the job, and a replayed job keeps its old
failure there. The job store knows neither, so the sender checks the backend after a merge.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from celery.states import READY_STATES
from taskmq import Call
from taskmq_celery.configuration.engine_config import is_wanted

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["call_to_repeat"]

logger = logging.getLogger("taskmq_celery.publishing")


def call_to_repeat(app: Celery, call: Call[Any], job_id: str) -> Call[Any] | None:
    """The call to submit again, if the job that it was merged into has a result. A call with an
    idempotency key stays with the job that the key names, and one that ignores its result does
    not touch the backend."""
    if call.with_.key or call.with_.store_result is False or not _has_result(app, job_id):
        return None
    return replace(call, excluded=(job_id,))


def _has_result(app: Celery, task_id: str) -> bool:
    if not is_wanted(app.conf.result_backend):
        return False
    try:
        return app.backend.get_task_meta(task_id)["status"] in READY_STATES
    except Exception as error:  # each backend's client has errors of its own
        logger.warning(
            "Cannot tell whether task %s has finished, so a call with its unique key gets a task "
            "of its own: %r",
            task_id,
            error,
        )
        return True
