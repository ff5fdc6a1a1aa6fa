"""Read a task's custom state from its result backend, for the dashboard and ``taskmq inspect``."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from celery.backends.native import NativeBackend
from taskmq.envelope import load
from taskmq.errors import MessageError, TransportUnavailable
from taskmq.records import JobRecord
from taskmq_celery.configuration.engine_config import is_wanted
from taskmq_celery.message import ID

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["backend_state"]


def backend_state(app: Celery, job: JobRecord) -> Mapping[str, Any] | None:
    """See `taskmq.admin.progress.ResultBackend`."""
    if not is_wanted(app.backend_cls or app.conf.result_backend):
        return None
    task_id = job.id
    with suppress(MessageError):
        task_id = load(job.envelope).headers.get(ID, task_id)
    try:
        backend = app.backend
        if isinstance(backend, NativeBackend):  # its states are in the engine's store
            return None
        if backend.content_type != "application/json":
            return {}
        state: Mapping[str, Any] = backend.get_task_meta(task_id, cache=False)
    except Exception as error:  # each backend has its own errors, whose text may have a password
        raise TransportUnavailable(
            f"the result backend cannot be read ({type(error).__name__})"
        ) from error
    return state
