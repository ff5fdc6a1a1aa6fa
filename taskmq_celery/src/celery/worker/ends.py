"""Report the end of a task outside the tracer: to a custom ``Task.Request``, after a hard time
limit, and for a message that was revoked or lost."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from celery import states
from celery.app.callbacks import call_errbacks
from celery.app.context import Context
from celery.app.outages import requeue_on_outage
from celery.app.outcomes import is_from_message

from .request import Request
from .strategy import request_of

__all__ = ("own_request", "tell_end", "tell_hard_limit", "tell_unfinished")

logger = logging.getLogger("celery.worker.request")

DEFAULT = (Request, "celery.worker.request:Request", "celery.worker.request.Request")


def own_request(task: Any, job: Any, hostname: str) -> Any:
    """The request of a job whose task has a class of its own; ``None`` if it has not."""
    if task.Request in DEFAULT:
        return None
    return request_of(task.app, hostname, job, task)


def tell_end(request: Any, answer: Any) -> None:
    """Tell it what the tracer gave. It may do what it likes, but the job ends as it has."""
    if answer.info is None and answer.runtime is not None:
        end = 0, answer.retstr, answer.runtime
    else:
        end = 1, answer.retval, answer.runtime
    _guarded(request, lambda: request.on_success(end))


def tell_hard_limit(task: Any, job: Any, hostname: str, seconds: float) -> None:
    """Tell it that its process was killed when ``seconds`` were over."""
    request = request_of(task.app, hostname, job, task)
    context = request._context
    limit = int(seconds) if seconds == int(seconds) else seconds
    if is_from_message(context):
        request._tell_backend = partial(tell_unfinished, task.app, job.full_request, states.FAILURE)
    else:
        context.chord = None  # the engine joins a native chord
    _guarded(request, lambda: request.on_timeout(False, limit))


def tell_unfinished(app: Any, request: dict[str, Any], state: str, exc: BaseException) -> None:
    """Report a message that ended as ``REVOKED`` or ``FAILURE`` without reaching the tracer's end.

    Stores the state, counts the chord part and ends the rest of the chain. Only a failure calls
    error callbacks. An error, or an outage that outlasts the retries, is logged.
    """
    context, task = Context(request), app._tasks.get(request.get("task"))
    backend = app.backend if task is None else task.backend
    ignored = request.get("ignore_result")
    if ignored is None:
        ignored = getattr(task, "ignore_result", False)
    store = not ignored or context.chord or getattr(task, "store_errors_even_if_ignored", False)

    def report() -> None:
        if backend.written_by_worker and backend.get_state(context.id) == states.SUCCESS:
            if context.chord:  # the process may have died between storing and counting
                backend._count_part(context, states.SUCCESS, backend.get_result(context.id))
            return
        options = {"request": context, "store_result": bool(store), "state": state}
        backend.mark_as_failure(context.id, exc, call_errbacks=False, **options)

    try:
        requeue_on_outage(context.id, report)
        if state == states.FAILURE:
            call_errbacks(app, context, exc, "")
    except Exception:
        logger.exception("Cannot report task %s as %s", context.id, state)


def _guarded(request: Any, tell: Callable[[], Any]) -> None:
    try:
        tell()
    except Exception:
        logger.exception("%r could not be told of its end", request)
