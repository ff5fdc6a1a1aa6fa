"""Carry structlog's context from a producer to its jobs, as django-structlog does for Celery."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import msgspec
import structlog
from structlog.contextvars import bound_contextvars, get_contextvars

from taskmq.call import Call
from taskmq.states import JobState
from taskmq.tasks.middleware import Middleware, Run

__all__ = ["StructlogContext"]

HEADER = "__django_structlog__"
"""The library's header, so that waiting Celery messages keep their context."""
# Projects configure handlers for the library's logger.
logger = structlog.get_logger("django_structlog.celery.receivers")


class StructlogContext(Middleware):
    """Binds the producer's variables, ``task_id`` and ``parent_task_id`` in a job, and logs its
    start and end under django-structlog's event names.

    >>> app.add_middleware(StructlogContext())
    """

    scope_headers = ()  # The context is only for logs.

    def before_submit(self, call: Call[Any]) -> Call[Any] | None:
        variables = {
            name: msgspec.to_builtins(value, enc_hook=str, str_keys=True)
            for name, value in get_contextvars().items()
        }
        if parent := variables.pop("task_id", None):
            variables["parent_task_id"] = parent
        return call.options(headers={**(call.with_.headers or {}), HEADER: variables})

    def after_submit(self, call: Call[Any], job_id: str) -> None:
        logger.info("task_enqueued", child_task_id=job_id, child_task_name=call.task.name)

    @contextmanager
    def around_run(self, run: Run) -> Iterator[None]:
        job = run.context
        with bound_contextvars(**{**job.headers.get(HEADER, {}), "task_id": job.id}):
            if not run.killed:
                logger.info("task_started", task=job.task)
            yield

    def after_run(self, run: Run, state: JobState) -> None:
        job, error = run.context, run.error
        log = logger.bind(
            task_id=job.id, duration_ms=round(1000 * (job.clock.now() - job.started_at))
        )
        if state is JobState.SUCCEEDED:
            log.info("task_succeeded")
        elif state is JobState.RETRYING:
            log.warning("task_retrying", reason=str(error))
        elif state is JobState.REVOKED:
            log.warning("task_revoked", task=job.task)
        elif state is JobState.FAILED and isinstance(error, run.task.policy.throws):
            log.info("task_failed", error=str(error))
        elif state is JobState.FAILED:
            log.error("task_failed", error=str(error), exc_info=error)
